//! Splits a change of the synchronous set into safe steps.

use super::set::SyncSet;

/// The next set on the way from `from` to `to`, if they differ. The sequence is: remove the
/// receiver, add standbys, change the count, change the method and priorities, remove standbys, add
/// the receiver. This keeps every intermediate set satisfiable, and a receiver meets only
/// walsenders that use the priority method.
pub fn next_step<N: Ord + Clone>(from: &SyncSet<N>, to: &SyncSet<N>) -> Option<SyncSet<N>> {
    if from.receiver().is_some() && from.receiver() != to.receiver() {
        return Some(from.without_receiver());
    }
    let set = |names: Vec<N>, of: &SyncSet<N>, count| {
        let set = SyncSet::new(names, count, of.method());
        let set = set.expect("no more are waited for than are listed");
        match from.receiver() {
            Some(receiver) => set
                .with_receiver(receiver.clone())
                .expect("it is no standby in either set"),
            None => set,
        }
    };
    let mut all = from.names().to_vec();
    all.extend(to.names().iter().filter(|name| !from.lists(name)).cloned());
    if all.len() > from.names().len() {
        return Some(set(all, from, from.count()));
    }
    if from.count() != to.count() {
        return Some(set(all, from, to.count()));
    }
    let mut ordered = to.names().to_vec();
    ordered.extend(all.iter().filter(|name| !to.lists(name)).cloned());
    let ordered = set(ordered, to, to.count());
    if ordered != set(all, from, to.count()) {
        return Some(ordered);
    }
    if from.names().len() > to.names().len() {
        return Some(set(to.names().to_vec(), to, to.count()));
    }
    (from != to).then(|| to.clone())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Method;
    use super::*;

    const RECEIVER: u8 = 9;

    fn sets() -> impl Strategy<Value = SyncSet<u8>> {
        let names = Just((0u8..5).collect::<Vec<_>>()).prop_shuffle();
        (
            names,
            0usize..=5,
            any::<prop::sample::Index>(),
            any::<bool>(),
            any::<bool>(),
        )
            .prop_map(|(mut names, length, count, any, receives)| {
                names.truncate(length);
                let count = count.index(length + 1);
                let method = if any {
                    Method::Quorum
                } else {
                    Method::Priority
                };
                let set = SyncSet::new(names, count, method).expect("valid");
                match receives {
                    true => set.with_receiver(RECEIVER).expect("no standby"),
                    false => set,
                }
            })
    }

    proptest! {
        #[test]
        fn arrives_in_single_steps(from in sets(), to in sets()) {
            let mut at = from;
            for _ in 0..6 {
                if let Some(next) = next_step(&at, &to) {
                    prop_assert!(next != at && next.is_one_step_from(&at), "{:?} after {:?}", next, at);
                    at = next;
                }
            }
            prop_assert_eq!(next_step(&at, &to), None);
            prop_assert_eq!(at, to);
        }
    }

    #[test]
    fn two_changes_at_once_are_no_step() {
        let set = |names: &[u8], count| {
            SyncSet::new(names.to_vec(), count, Method::Quorum).expect("valid")
        };
        assert!(!set(&[1, 2], 1).is_one_step_from(&set(&[1, 3], 1)));
        assert!(!set(&[1, 2], 2).is_one_step_from(&set(&[1], 1)));
        assert!(set(&[1, 2], 2).is_one_step_from(&set(&[1, 2], 1)));
        assert!(SyncSet::new(vec![1, 1], 1, Method::Quorum).is_err());
        assert!(SyncSet::new(vec![1], 2, Method::Quorum).is_err());
    }
}
