//! Shifts a grantor's clock, so that the model checker can merge equivalent states.

use std::time::Duration;

use super::{Grantor, Promise};
use crate::Mono;

impl<M: PartialEq + Clone> Grantor<M> {
    /// This grantor with its clock moved from `now` to `to`, without facts that can no longer
    /// affect an answer, so that a model check can treat the two as one. `longest_wait` is the
    /// longest wait that any renewal will request after a start or a membership change, and `to`
    /// must be later than that. `settled` means that the membership will not change.
    pub fn rebased(&self, now: Mono, to: Mono, longest_wait: Duration, settled: bool) -> Self {
        let ahead = |at: Mono| match at {
            Mono::NEVER => Mono::NEVER,
            at if at <= now => Mono::ZERO,
            at => to + at.since(now),
        };
        let behind = |at: Mono| to - now.since(at);
        let waits = self.quiet_until.max(self.quiet_from + longest_wait) > now;
        // The process that has the promise matters until the promise lapses, for its own epoch, and
        // while other holders have to wait.
        let counts = |promise: &&Promise| {
            let others_wait = waits || !settled || !self.caught_up;
            promise.until > now || promise.epoch >= self.adopted || others_wait
        };
        let promise = self.promise.as_ref().filter(counts);
        let promise = promise.map(|promise| Promise {
            until: ahead(promise.until),
            silent_at: ahead(promise.silent_at),
            ..promise.clone()
        });
        let released = self.released.filter(|(epoch, _)| *epoch >= self.adopted);
        let known = self.epoch_known;
        Self {
            promise,
            released,
            started: if self.caught_up {
                Mono::ZERO
            } else {
                behind(self.started)
            },
            quiet_until: ahead(self.quiet_until),
            quiet_from: if waits {
                behind(self.quiet_from)
            } else {
                Mono::ZERO
            },
            epoch_known: known.map(|(epoch, since)| (epoch, behind(since))),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::lease::{Answer, LeaseTiming, Release, Renewal, release_hash};
    use crate::{Epoch, Lsn, Nonce};

    const WAIT: Duration = Duration::from_micros(3_003_000);

    #[derive(Clone, Copy, Debug)]
    enum GrantorEvent {
        Pass(u64),
        Renew { epoch: u64, nonce: u64, long: bool },
        Release(u64),
        Adopt(u64),
        Membership(u64),
    }

    fn step() -> impl Strategy<Value = GrantorEvent> {
        prop_oneof![
            (0u64..5).prop_map(|halves| GrantorEvent::Pass(halves * 750)),
            (1u64..4, 1u64..4, any::<bool>())
                .prop_map(|(epoch, nonce, long)| GrantorEvent::Renew { epoch, nonce, long }),
            (1u64..4).prop_map(GrantorEvent::Release),
            (1u64..4).prop_map(GrantorEvent::Adopt),
            (1u64..3).prop_map(GrantorEvent::Membership),
        ]
    }

    /// What a grantor answers to these steps, begun at `now`.
    fn run(
        grantor: &mut Grantor<u64>,
        mut now: Mono,
        steps: &[GrantorEvent],
    ) -> (Vec<Answer>, Mono) {
        let mut answers = Vec::new();
        for step in steps {
            match *step {
                GrantorEvent::Pass(ms) => now = now + Duration::from_millis(ms),
                GrantorEvent::Renew { epoch, nonce, long } => {
                    let ms = if long { 3000 } else { 1500 };
                    answers.push(grantor.renew(
                        now,
                        &Renewal {
                            epoch: Epoch(epoch),
                            nonce: Nonce(nonce),
                            timing: LeaseTiming::from_millis(ms).expect("valid"),
                            start_wait: WAIT,
                            release_hash: release_hash(&[epoch as u8]),
                            flush_lsn: Lsn(0),
                            membership: grantor.membership.expect("set"),
                            adopted: Epoch(epoch),
                            held: false,
                        },
                    ));
                }
                GrantorEvent::Release(epoch) => {
                    let _: Release = grantor.release(Epoch(epoch), &[epoch as u8]);
                }
                GrantorEvent::Adopt(epoch) => grantor.adopt(Epoch(epoch)),
                GrantorEvent::Membership(membership) => {
                    grantor.set_membership(membership, now, WAIT);
                }
            }
        }
        (answers, now)
    }

    proptest! {
        #[test]
        fn rebasing_preserves_answers(
            before in prop::collection::vec(step(), 0..12),
            after in prop::collection::vec(step(), 0..12),
            settled in any::<bool>(),
        ) {
            let begin = Mono::from_millis(1_000_000);
            let mut grantor = Grantor::started(Epoch(1), None, Some(1), begin, WAIT);
            grantor.set_caught_up(WAIT);
            let (_, now) = run(&mut grantor, begin, &before);
            let to = Mono::from_millis(5_000_000);
            let mut moved = grantor.rebased(now, to, WAIT, settled);
            prop_assert_eq!(moved.rebased(to, to, WAIT, settled), moved.clone());
            let same = |step: &GrantorEvent| !settled || !matches!(step, GrantorEvent::Membership(_));
            let after: Vec<_> = after.into_iter().filter(same).collect();
            let (expected, _) = run(&mut grantor, now, &after);
            let (answers, _) = run(&mut moved, to, &after);
            prop_assert_eq!(answers, expected);
        }
    }
}
