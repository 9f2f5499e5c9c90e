//! Applies notifications and their delivery progress.

use super::ClusterState;
use super::refusal::{Applied, Refusal};
use crate::notification::Notification;

impl ClusterState {
    pub(super) fn add_notification(&mut self, index: u64, notification: &Notification) -> Applied {
        let is_new = self.notifications.add(index, notification);
        is_new.then_some(()).ok_or(Refusal::Unchanged)
    }

    pub(super) fn mark_notified(&mut self, target: &str, upto: u64) -> Applied {
        let begins = self.notifications.is_unused();
        if !self.notifications.mark_sent(target, upto) {
            return Err(Refusal::Unchanged);
        }
        if begins {
            // Events from before the first target was known are not notified.
            let mut opened = self.journal.iter().rev().filter(|entry| entry.opened);
            self.notifications.epoch = opened.next().map(|entry| entry.epoch).unwrap_or_default();
            self.notifications.operation = self.events.last().map_or(0, |event| event.index);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notification::{PROBLEMS_MAX, Topic};
    use crate::{Command, Epoch};

    fn notice(about: Topic, text: &str) -> Command {
        Command::Notification(Notification {
            about,
            at: String::new(),
            text: text.to_owned(),
            hint: String::new(),
        })
    }

    fn notified(upto: u64) -> Command {
        let target = "mail".to_owned();
        Command::Notified { target, upto }
    }

    #[test]
    fn each_notification_is_queued_and_sent_once() {
        let mut state = ClusterState::default();
        let mut index = 0;
        let mut take = |state: &mut ClusterState, command: &Command| {
            index += 1;
            state.apply(index, command).is_ok()
        };
        assert!(take(&mut state, &notified(0)));
        let primary = notice(Topic::Primary(Epoch(4)), "n2 is primary");
        let late = notice(Topic::Primary(Epoch(3)), "n1 is primary");
        let away = notice(Topic::Problem("member n3".to_owned()), "does not answer");
        let back = notice(Topic::Solved("member n3".to_owned()), "answers");
        let loss = |text| notice(Topic::Loss(Epoch(4)), text);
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
        let unsent = |state: &ClusterState| state.notifications.unsent("mail").count();
        assert_eq!(unsent(&state), 6);
        assert_eq!(
            state.notifications.unsent("unknown").count(),
            0,
            "it has not begun"
        );
        let (upto, _) = state.notifications.kept[3];
        assert!(take(&mut state, &notified(upto)));
        assert!(!take(&mut state, &notified(upto)));
        assert_eq!(unsent(&state), 2);
    }

    #[test]
    fn unresolved_problems_survive_pruning() {
        let mut state = ClusterState::default();
        let problem = |name: String| notice(Topic::Problem(name), "");
        for number in 0..2 * PROBLEMS_MAX as u64 {
            let taken = state
                .apply(number + 1, &problem(format!("{number}")))
                .is_ok();
            assert_eq!(taken, number < PROBLEMS_MAX as u64);
        }
        for epoch in 1..1000 {
            let primary = notice(Topic::Primary(Epoch(epoch)), "");
            assert!(state.apply(1000 + epoch, &primary).is_ok());
        }
        assert_eq!(state.notifications.problems().count(), PROBLEMS_MAX);
        assert_eq!(state.notifications.kept.len(), 200);
        assert_eq!(
            state.notifications.kept.last().map(|(index, _)| *index),
            Some(1999)
        );
    }

    #[test]
    fn stale_targets_are_evicted() {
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
        assert_eq!(state.notifications.sent.len(), 50);
        assert!(state.notifications.sent.contains_key("target 199"));
    }
}
