//! What each set of answers leads to.

use std::collections::BTreeMap;

use super::*;
use crate::{ClusterId, Generation, Level, Lsn, MemberName, Reason, SystemIdentifier, TimelineId};

fn hello(name: &str, storage_state: StorageState) -> Hello {
    let peers = ["a", "b", "c"].map(|n| (MemberName::from(n), format!("host-{n}:7400")));
    Hello {
        cluster: "main".to_owned(),
        name: name.into(),
        store_id: name.into(),
        peers: peers.into(),
        storage_state,
        generation: Generation(1),
        data: None,
        knows: Level::KNOWN,
        is_witness: false,
        has_source: false,
        newest_setting: None,
    }
}

fn answers(hellos: [Option<Hello>; 2], names: [&str; 2]) -> BTreeMap<MemberName, Option<Hello>> {
    names
        .map(MemberName::from)
        .into_iter()
        .zip(hellos)
        .collect()
}

fn nothing(name: &str) -> Option<Hello> {
    Some(hello(name, StorageState::Nothing))
}

fn bound(name: &str, id: &str) -> Option<Hello> {
    Some(hello(name, StorageState::Bound(id.into())))
}

/// The first by name forms a cluster that makes its own data.
fn form(cluster_id: Option<ClusterId>) -> FormationStep {
    FormationStep::Form {
        cluster_id,
        adopted: None,
    }
}

#[test]
fn the_first_by_name_forms_when_all_answer_nothing() {
    let me = hello("a", StorageState::Nothing);
    assert_eq!(
        next(
            &me,
            None,
            &answers([nothing("b"), nothing("c")], ["b", "c"])
        ),
        form(None)
    );
    let me = hello("b", StorageState::Nothing);
    let waits = next(
        &me,
        None,
        &answers([nothing("a"), nothing("c")], ["a", "c"]),
    );
    assert!(
        matches!(waits, FormationStep::Wait(Reason::Forming, _)),
        "{waits:?}"
    );
}

#[test]
fn a_missing_peer_is_named() {
    let me = hello("a", StorageState::Nothing);
    let FormationStep::Wait(Reason::PeerMissing, text) =
        next(&me, None, &answers([nothing("b"), None], ["b", "c"]))
    else {
        panic!("does not wait");
    };
    assert!(text.contains('c'), "{text}");
}

#[test]
fn a_restarted_first_member_keeps_its_cluster_id() {
    let me = bound("a", "x").expect("is one");
    let some = answers([bound("b", "x"), nothing("c")], ["b", "c"]);
    assert_eq!(next(&me, None, &some), form(Some("x".into())));
    let all = answers([bound("b", "x"), bound("c", "x")], ["b", "c"]);
    assert_eq!(
        next(&me, None, &all),
        FormationStep::Start { initialize: true }
    );
}

#[test]
fn a_binding_that_its_maker_lost_is_dropped() {
    let me = bound("b", "x").expect("is one");
    let lost = answers([nothing("a"), bound("c", "x")], ["a", "c"]);
    assert_eq!(next(&me, None, &lost), FormationStep::Unbind);
    let unknown = answers([None, bound("c", "x")], ["a", "c"]);
    assert!(matches!(
        next(&me, None, &unknown),
        FormationStep::Wait(Reason::PeerMissing, _)
    ));
}

#[test]
fn a_wiped_member_rejoins_only_what_a_quorum_confirms() {
    let member = |confirmed| {
        Some(hello(
            "b",
            StorageState::Member {
                cluster_id: "x".into(),
                confirmed,
            },
        ))
    };
    for storage_state in [
        StorageState::Nothing,
        StorageState::Corrupt,
        StorageState::Lost,
    ] {
        let me = hello("a", storage_state);
        let alive = answers([member(true), None], ["b", "c"]);
        let via = MemberName::from("b");
        assert_eq!(
            next(&me, None, &alive),
            FormationStep::Rejoin {
                via,
                cluster_id: "x".into()
            }
        );
        let silent = answers([member(false), nothing("c")], ["b", "c"]);
        assert!(matches!(
            next(&me, None, &silent),
            FormationStep::Wait(Reason::NoQuorum, _)
        ));
    }
}

#[test]
fn an_excluded_member_joins_its_known_generation_or_a_later_one() {
    let member = |name: &str, generation| {
        let storage_state = StorageState::Member {
            cluster_id: "x".into(),
            confirmed: true,
        };
        Some(Hello {
            generation: Generation(generation),
            ..hello(name, storage_state)
        })
    };
    let me = Hello {
        generation: Generation(2),
        ..hello("a", StorageState::Corrupt)
    };
    // The other excluded members may have a quorum of their own.
    let old = answers([member("b", 1), None], ["b", "c"]);
    assert!(matches!(
        next(&me, None, &old),
        FormationStep::Wait(Reason::RuledOut, _)
    ));
    for (generation, via) in [(2, "c"), (3, "c"), (1, "b")] {
        let both = answers([member("b", 2), member("c", generation)], ["b", "c"]);
        let FormationStep::Rejoin { via: chosen, .. } = next(&me, None, &both) else {
            panic!("does not join");
        };
        let newest = if generation == 2 { "b" } else { via };
        assert_eq!(chosen, newest.into(), "{generation}");
    }
    // A member whose store was corrupt knows no generation, and joins the newest too.
    let corrupt = Hello {
        generation: Generation(0),
        ..me
    };
    let both = answers([member("b", 1), member("c", 2)], ["b", "c"]);
    assert!(matches!(
        next(&corrupt, None, &both),
        FormationStep::Rejoin { via, .. } if via == "c".into()
    ));
}

#[test]
fn a_corrupt_store_blocks_formation() {
    let me = hello("a", StorageState::Nothing);
    let corrupt = Some(hello("b", StorageState::Corrupt));
    let next_step = next(&me, None, &answers([corrupt, nothing("c")], ["b", "c"]));
    assert!(
        matches!(next_step, FormationStep::Wait(Reason::StoreDamaged, _)),
        "{next_step:?}"
    );
}

#[test]
fn contradictions_are_named() {
    let me = hello("a", StorageState::Nothing);
    let mut foreign = hello("b", StorageState::Nothing);
    foreign.cluster = "other".to_owned();
    let step = next(
        &me,
        None,
        &answers([Some(foreign), nothing("c")], ["b", "c"]),
    );
    assert!(
        matches!(step, FormationStep::Wait(Reason::ForeignCluster, _)),
        "{step:?}"
    );
    let mut differs = hello("b", StorageState::Nothing);
    differs.peers.remove(&MemberName::from("c"));
    let step = next(
        &me,
        None,
        &answers([Some(differs), nothing("c")], ["b", "c"]),
    );
    assert!(
        matches!(step, FormationStep::Wait(Reason::PeerListsDiffer, _)),
        "{step:?}"
    );
}

#[test]
fn a_member_waits_if_its_address_reaches_another_sidecar() {
    let me = hello("a", StorageState::Nothing);
    let all = answers([nothing("b"), nothing("c")], ["b", "c"]);
    assert_eq!(next(&me, Some(&me), &all), form(None));
    let mut other = me.clone();
    other.store_id = "another".into();
    let FormationStep::Wait(Reason::NameTaken, text) = next(&me, Some(&other), &all) else {
        panic!("takes part");
    };
    assert!(text.contains("host-a:7400"), "{text}");
}

#[test]
fn a_cluster_of_one_forms_by_itself() {
    let mut me = hello("a", StorageState::Nothing);
    me.peers.retain(|name, _| name.as_str() == "a");
    assert_eq!(next(&me, None, &BTreeMap::new()), form(None));
    me.storage_state = StorageState::Bound("x".into());
    assert_eq!(
        next(&me, None, &BTreeMap::new()),
        FormationStep::Start { initialize: true }
    );
}

/// A member's answer, with data of this system identifier, timeline and end.
fn with_data(name: &str, identifier: u64, at: (u32, u64), is_primary: bool) -> Hello {
    Hello {
        data: Some(ExistingData {
            system_identifier: SystemIdentifier(identifier),
            timeline: TimelineId(at.0),
            end: Lsn(at.1),
            is_primary,
            is_untouched: false,
        }),
        ..hello(name, StorageState::Nothing)
    }
}

#[test]
fn an_untouched_cluster_is_not_adopted_beside_data() {
    let untouched = |name, identifier| {
        let mut hello = with_data(name, identifier, (1, 90), true);
        hello.data.as_mut().expect("has data").is_untouched = true;
        hello
    };
    let beside = |is_primary| {
        let used = with_data("b", 7, (1, 50), is_primary);
        step_after([untouched("a", 6), used, untouched("c", 8)])
    };
    let FormationStep::Form { adopted, .. } = beside(true) else {
        panic!("does not form");
    };
    assert_eq!(adopted.map(|it| it.node), Some("b".into()));
    // The primary may be on one of the other hosts, in another directory.
    let step = beside(false);
    let waits = matches!(step, FormationStep::Wait(Reason::NoCandidate, _));
    assert!(waits, "{step:?}");
}

/// The next step of member `a`, given its own answer and those of its peers.
fn step_after(hellos: [Hello; 3]) -> FormationStep {
    let [me, b, c] = hellos;
    next(&me, None, &answers([Some(b), Some(c)], ["b", "c"]))
}

#[test]
fn the_cluster_begins_with_the_data_of_the_most_advanced_former_primary() {
    let empty = |name| hello(name, StorageState::Nothing);
    let begins = |hellos| match step_after(hellos) {
        FormationStep::Form { adopted, .. } => adopted.map(|data| (data.node.0, data.timeline.0)),
        other => panic!("{other:?}"),
    };
    let on = |name: &str, timeline| Some((name.to_owned(), timeline));
    // A member without PostgreSQL makes no data, also where it is the first by name.
    let alone = [empty("a"), empty("b"), with_data("c", 7, (3, 50), true)];
    assert_eq!(begins(alone), on("c", 3));
    // A clean stop leaves both of a pair at the same position.
    let pair = [
        with_data("a", 7, (1, 50), false),
        with_data("b", 7, (1, 50), true),
        empty("c"),
    ];
    assert_eq!(begins(pair), on("b", 1));
    // The old primary came back after its standby had been promoted.
    let promoted = [
        with_data("a", 7, (1, 90), true),
        with_data("b", 7, (2, 50), true),
        empty("c"),
    ];
    assert_eq!(begins(promoted), on("b", 2));
    let equal = [
        with_data("a", 7, (1, 50), true),
        with_data("b", 7, (1, 50), true),
        empty("c"),
    ];
    assert_eq!(begins(equal), on("a", 1));
}

#[test]
fn standbys_form_a_standby_cluster_unless_their_primary_may_be_a_member() {
    let standby = |name, end| with_data(name, 7, (1, end), false);
    let empty = hello("c", StorageState::Nothing);
    let changed = |is_witness, has_source| Hello {
        is_witness,
        has_source,
        ..empty.clone()
    };
    let step = |third| step_after([standby("a", 50), standby("b", 60), third]);
    for third in [standby("c", 40), changed(true, false), changed(false, true)] {
        let FormationStep::Form {
            adopted: Some(data),
            ..
        } = step(third)
        else {
            panic!("does not form");
        };
        assert_eq!((data.node.as_str(), data.is_standby), ("b", true));
    }
    let primary = Hello {
        has_source: true,
        ..with_data("c", 7, (1, 70), true)
    };
    for third in [empty.clone(), primary] {
        assert!(matches!(step(third), FormationStep::Wait(..)));
    }
    let others = ["a", "b"].map(|name| hello(name, StorageState::Nothing));
    let [a, b] = others;
    assert!(matches!(
        step_after([a, b, changed(false, true)]),
        FormationStep::Wait(..)
    ));
}

#[test]
fn data_that_is_in_doubt_forms_no_cluster() {
    let empty = |name| hello(name, StorageState::Nothing);
    let refused = |hellos, reason: Reason, words: &[&str]| {
        let FormationStep::Wait(found, text) = step_after(hellos) else {
            panic!("does not wait: {reason}");
        };
        assert_eq!(found, reason, "{text}");
        assert!(words.iter().all(|word| text.contains(word)), "{text}");
    };
    refused(
        [
            with_data("a", 7, (1, 50), true),
            empty("b"),
            with_data("c", 8, (1, 60), true),
        ],
        Reason::SystemIdentifiersDiffer,
        &["a has", "identifier 7", "c has 8", "move the other"],
    );
    // The primary of the standby's timeline is missing, and an older one would be taken for it.
    refused(
        [
            with_data("a", 7, (1, 50), true),
            with_data("b", 7, (2, 60), false),
            empty("c"),
        ],
        Reason::NoCandidate,
        &["b has a standby's data directory", "postgres.data_dir"],
    );
}

#[test]
fn a_peer_that_is_too_old_blocks_formation() {
    let me = hello("a", StorageState::Nothing);
    let step = |knows| {
        let peer = Hello {
            knows,
            ..hello("c", StorageState::Nothing)
        };
        next(&me, None, &answers([nothing("b"), Some(peer)], ["b", "c"]))
    };
    assert_eq!(step(Level::OLDEST), form(None));
    let text = "pgha on c is older than 0.6.0: upgrade every member to 0.6.0 first";
    assert_eq!(
        step(Level::V0_5),
        FormationStep::Wait(Reason::VersionTooOld, text.to_owned())
    );
}

#[test]
fn an_unsupported_setting_blocks_formation() {
    let me = Hello {
        newest_setting: Some((Level::V0_7, "implicit_reject".to_owned())),
        ..hello("a", StorageState::Nothing)
    };
    let old = Hello {
        knows: Level::V0_6,
        ..hello("c", StorageState::Nothing)
    };
    let peers = |last| answers([nothing("b"), last], ["b", "c"]);
    assert_eq!(next(&me, None, &peers(nothing("c"))), form(None));
    let FormationStep::Wait(reason, text) = next(&me, None, &peers(Some(old))) else {
        panic!("it formed")
    };
    assert_eq!(reason, Reason::VersionTooOld);
    assert!(
        text.contains("implicit_reject") && text.contains("pgha on c"),
        "{text}"
    );
}
