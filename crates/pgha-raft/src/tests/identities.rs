//! Messages with a wrong recipient or sender, and stores that may be stale.

use std::time::Instant;

use pgha_core::{Generation, RaftId, Settings};
use pgha_proto::v1;
use pgha_tls::ProvenNames;
use tonic::{Code, Status};

use crate::tests::harness::Cluster;

/// Sends a PreVote to member `id` with one identity field changed.
fn pre_vote(
    cluster: &Cluster,
    id: u64,
    change: impl Fn(&mut v1::Identity),
) -> Result<v1::PreVoteReply, Status> {
    cluster.pre_vote(id % 3 + 1, id, 1, change)
}

#[test]
fn identity_errors_name_the_mismatch() {
    let cluster = Cluster::formed(3);
    assert!(!pre_vote(&cluster, 1, |_| {}).unwrap().granted);
    let refused = |change: fn(&mut v1::Identity), text: &str| {
        let status = pre_vote(&cluster, 1, change).unwrap_err();
        assert!(status.message().contains(text), "{status}");
        status.code()
    };
    let elsewhere = [
        refused(|id| id.cluster_id = "other".into(), "cluster other"),
        refused(|id| id.to_raft_id = 2, "Raft id 2"),
        refused(|id| id.to_store_id = "old".into(), "for store old"),
        refused(|id| id.from_store_id = "old".into(), "from store old"),
        refused(|id| id.generation = 7, "sender is at generation 7"),
    ];
    assert_eq!(elsewhere, [Code::FailedPrecondition; 5]);
    let malformed = refused(|id| id.from_raft_id = 0, "from_raft_id");
    assert_eq!(malformed, Code::InvalidArgument);
    assert_eq!(*cluster.node(1).generation_seen().borrow(), Generation(7));
    assert_eq!(*cluster.node(2).generation_seen().borrow(), Generation(1));
}

/// The member's binary was downgraded while the others raised the feature level.
#[test]
fn outdated_member_stops_with_one_line_error() {
    let cluster = Cluster::formed(3);
    let newer = pgha_core::Level::KNOWN.0 + 1;
    let refused = pre_vote(&cluster, 1, |id| id.feature_level = newer).unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    let mut fatal = cluster.node(1).fatal();
    let why = cluster.run_on(1, async move |_| {
        let why = fatal.wait_for(Option::is_some).await.unwrap().clone();
        why.map(|why| why.to_string())
    });
    let why = why.unwrap();
    assert!(why.contains(&format!("feature level {newer}")), "{why}");
    assert!(!why.contains('\n'), "{why}");
    assert!(cluster.node(2).fatal().borrow().is_none());
}

#[test]
fn a_sender_is_the_member_that_its_certificate_names() {
    let cluster = Cluster::formed(3);
    let identity = cluster.node(2).identity_to(RaftId(1), None);
    let check = |name: &str| {
        let names = ProvenNames::from(vec![name.to_owned()]);
        cluster.node(1).check_sender(&names, Some(&identity))
    };
    assert!(check("n2").is_ok());
    let refusal = check("n3").unwrap_err();
    assert_eq!(refusal.code(), Code::Unauthenticated, "{refusal}");
}

/// A cluster of three with a restarted follower whose store is unconfirmed. The ids are the leader,
/// that follower and the third member.
fn with_unconfirmed_follower() -> (Cluster, [u64; 3]) {
    let (mut cluster, leader) = Cluster::with_leader();
    let (unconfirmed, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(unconfirmed);
    cluster.may_be_stale = true;
    cluster.start(unconfirmed);
    (cluster, [leader, unconfirmed, third])
}

fn refusal(cluster: &Cluster, from: u64, to: u64) -> String {
    let term = cluster.role(from).term + 100;
    cluster.pre_vote(from, to, term, |_| ()).unwrap().reason
}

#[test]
fn member_withholds_vote_until_store_is_confirmed() {
    let (cluster, [_, unconfirmed, third]) = with_unconfirmed_follower();
    let reason = refusal(&cluster, third, unconfirmed);
    assert!(reason.contains("confirmed its Raft store"), "{reason}");
    cluster.node(unconfirmed).confirm_store();
    let reason = refusal(&cluster, third, unconfirmed);
    assert!(!reason.contains("confirmed its Raft store"), "{reason}");
}

#[test]
fn unconfirmed_member_votes_after_being_reachable_long_enough() {
    let begun = Instant::now();
    let (mut cluster, [leader, unconfirmed, _]) = with_unconfirmed_follower();
    cluster.wait_follows(unconfirmed, leader);
    cluster.kill(leader);
    cluster.wait_for_other_leader(leader);
    assert!(begun.elapsed() >= Settings::default().start_wait());
    cluster.assert_commits();
}

#[test]
fn unreachable_unconfirmed_member_does_not_campaign() {
    let (mut cluster, [leader, unconfirmed, third]) = with_unconfirmed_follower();
    cluster.kill(unconfirmed);
    cluster.kill(leader);
    cluster.cut(third, unconfirmed);
    cluster.start(unconfirmed);
    let role = cluster.wait_role(unconfirmed, "knows its term", |role| role.term > 0);
    let term = role.term;
    std::thread::sleep(Settings::default().start_wait() * 2);
    assert_eq!(cluster.role(unconfirmed).term, term, "it stood");
    cluster.node(unconfirmed).confirm_store();
    cluster.wait_role(unconfirmed, "stands", |role| role.term > term);
    cluster.heal();
    cluster.wait_for_leader();
}
