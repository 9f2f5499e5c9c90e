//! Applies notifications and their delivery progress.

use super::ClusterState;
use super::refusal::{Applied, Refusal};
use crate::notification::Notice;

impl ClusterState {
    pub(super) fn notice(&mut self, index: u64, notice: &Notice) -> Applied {
        let is_new = self.notices.add(index, notice);
        is_new.then_some(()).ok_or(Refusal::Unchanged)
    }

    pub(super) fn notified(&mut self, target: &str, upto: u64) -> Applied {
        let begins = self.notices.is_unused();
        if !self.notices.sent_to(target, upto) {
            return Err(Refusal::Unchanged);
        }
        if begins {
            // Events from before the first target was known are not notified.
            let mut opened = self.journal.iter().rev().filter(|entry| entry.opened);
            self.notices.epoch = opened.next().map(|entry| entry.epoch).unwrap_or_default();
            self.notices.order = self.events.last().map_or(0, |event| event.index);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notification::{About, PROBLEMS_MAX};
    use crate::{Command, Epoch};

    fn notice(about: About, text: &str) -> Command {
        Command::Notice(Notice {
            about,
            at: String::new(),
            text: text.to_owned(),
            way_out: String::new(),
        })
    }

    fn notified(upto: u64) -> Command {
        let target = "mail".to_owned();
        Command::Notified { target, upto }
    }

    #[test]
    fn each_thing_is_noticed_once_and_sent_once() {
        let mut state = ClusterState::default();
        let mut index = 0;
        let mut take = |state: &mut ClusterState, command: &Command| {
            index += 1;
            state.apply(index, command).is_ok()
        };
        assert!(take(&mut state, &notified(0)));
        let primary = notice(About::Primary(Epoch(4)), "n2 is primary");
        let late = notice(About::Primary(Epoch(3)), "n1 is primary");
        let away = notice(About::Problem("member n3".to_owned()), "does not answer");
        let back = notice(About::Solved("member n3".to_owned()), "answers");
        let loss = |text| notice(About::Loss(Epoch(4)), text);
        let took = [
            (&primary, true),
            (&primary, false),
            (&late, false),
            (&back, false),
            (&away, true),
            (&away, false),
            (&back, true),
            (&back, false),
            (&away, true),
            (&loss("8 bytes"), true),
            (&loss("8 bytes"), false),
            (&loss("9 bytes"), true),
        ];
        for (command, is_new) in took {
            assert_eq!(take(&mut state, command), is_new, "{command:?}");
        }
        let unsent = |state: &ClusterState| state.notices.unsent("mail").count();
        assert_eq!(unsent(&state), 6);
        assert_eq!(
            state.notices.unsent("unknown").count(),
            0,
            "it has not begun"
        );
        let (upto, _) = state.notices.kept[3];
        assert!(take(&mut state, &notified(upto)));
        assert!(!take(&mut state, &notified(upto)));
        assert_eq!(unsent(&state), 2);
    }

    #[test]
    fn lasting_problems_outlive_the_noise_after_them() {
        let mut state = ClusterState::default();
        let problem = |name: String| notice(About::Problem(name), "");
        for number in 0..2 * PROBLEMS_MAX as u64 {
            let taken = state
                .apply(number + 1, &problem(format!("{number}")))
                .is_ok();
            assert_eq!(taken, number < PROBLEMS_MAX as u64);
        }
        for epoch in 1..1000 {
            let primary = notice(About::Primary(Epoch(epoch)), "");
            assert!(state.apply(1000 + epoch, &primary).is_ok());
        }
        assert_eq!(state.notices.problems().count(), PROBLEMS_MAX);
        assert_eq!(state.notices.kept.len(), 200);
        assert_eq!(
            state.notices.kept.last().map(|(index, _)| *index),
            Some(1999)
        );
    }

    #[test]
    fn a_target_that_was_taken_out_makes_room() {
        let mut state = ClusterState::default();
        for number in 1..200 {
            let target = format!("target {number}");
            let upto = number;
            assert!(
                state
                    .apply(number, &Command::Notified { target, upto })
                    .is_ok()
            );
        }
        assert_eq!(state.notices.sent.len(), 50);
        assert!(state.notices.sent.contains_key("target 199"));
    }
}
