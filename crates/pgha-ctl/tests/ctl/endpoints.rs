//! Tests the choice of endpoint and the fallback to other members.

use crate::fake::{
    DEADLINE, Fake, RunResult, closed_port, ctl, lines, next, run, run_command, without_quorum,
};

fn named(name: &str) -> Fake {
    let mut fake = Fake::new();
    fake.status.answered_by = name.to_owned();
    fake
}

fn answered_by(result: &RunResult) -> String {
    result.json()["answered_by"]
        .as_str()
        .expect("text")
        .to_owned()
}

#[tokio::test]
async fn the_next_endpoint_is_tried_for_queries_and_changes() {
    let fake = named("n2");
    let endpoints = format!("{},{}", closed_port().await, fake.clone().serve().await);
    let result = run(&endpoints, &["status", "--output", "json"], 0).await;
    assert_eq!(answered_by(&result), "n2");
    run(&endpoints, &["history"], 0).await;
    run(&endpoints, &["switchover", "--yes"], 0).await;
    assert_eq!(
        fake.requests().len(),
        1,
        "submitted once: {:?}",
        fake.requests()
    );
}

#[tokio::test]
async fn the_variable_lists_endpoints_too() {
    let endpoints = format!("{},{}", closed_port().await, named("n3").serve().await);
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_pgha-ctl"));
    command.args(["status", "-o", "json"]);
    command.env("PGHA_ENDPOINTS", endpoints);
    let result = run_command(command).await;
    assert_eq!(
        (result.code, &*answered_by(&result)),
        (0, "n3"),
        "{result:?}"
    );
}

#[tokio::test]
async fn a_member_with_a_quorum_is_preferred() {
    let mut lost = named("n1");
    lost.status = without_quorum();
    let (lost, living) = (lost.serve().await, named("n2").serve().await);
    let both = format!("{lost},{living}");
    let result = run(&both, &["status", "--output", "json"], 0).await;
    assert_eq!(answered_by(&result), "n2");
}

/// A member without a quorum would report stale state as current.
#[tokio::test]
async fn a_query_goes_to_a_member_with_a_quorum_first() {
    let mut lost = named("n1");
    lost.status = without_quorum();
    lost.history.clear();
    let (lost, living) = (lost.serve().await, named("n2").serve().await);
    let result = run(&format!("{lost},{living}"), &["history"], 0).await;
    assert_eq!(result.out, run(&living, &["history"], 0).await.out);
    run(&lost, &["history"], 0).await;
}

#[tokio::test]
async fn an_unavailable_member_is_skipped_for_a_query() {
    let mut lost = named("n1");
    lost.unavailable = Some("no quorum answers");
    let (lost, living) = (lost.serve().await, named("n2").serve().await);
    run(&format!("{lost},{living}"), &["history"], 0).await;
    let result = run(&lost, &["history"], 1).await;
    let expected = "pgha-ctl: no quorum answers; see `pgha-ctl status`\n";
    assert_eq!(result.err, expected);
}

#[tokio::test]
async fn status_and_doctor_show_differing_versions() {
    let mut fake = named("n2");
    fake.status.members[2].version = Some("0.7.0".to_owned());
    let member = fake.serve().await;
    let result = run(&member, &["status"], 0).await;
    let runs = "n1 runs 0.6.0, n2 runs 0.6.0, n3 runs 0.7.0";
    assert!(result.out.contains(runs), "{result:?}");
    let result = run(&member, &["doctor"], 0).await;
    let warning = format!("warning  versions: {runs}");
    assert!(result.out.contains(&warning), "{result:?}");
}

#[tokio::test]
async fn doctor_names_endpoints_that_are_silent_or_of_another_cluster() {
    let mut foreign = named("x1");
    foreign.status.cluster_id = Some("c-2".into());
    let closed = closed_port().await;
    let own = named("n1").serve().await;
    let foreign = foreign.serve().await;
    let result = run(&format!("{own},{closed},{foreign}"), &["doctor"], 1).await;
    for words in [
        format!("{closed} is unreachable"),
        format!("{foreign} belongs to cluster c-2"),
    ] {
        assert!(result.out.contains(&words), "{result:?}");
    }
}

#[tokio::test]
async fn watch_shows_a_change_as_one_more_line_and_nothing_in_between() {
    let fake = named("n1");
    let member = fake.clone().serve().await;
    let watch = ["status", "--watch", "--output", "json"];
    let mut child = ctl(&member, &watch).spawn().expect("starts");
    let mut lines = lines(&mut child);
    let status: serde_json::Value = serde_json::from_str(&next(&mut lines).await).expect("json");
    assert_eq!(status["answered_by"], "n1");
    // Two more answers that differ in nothing but the age of the view.
    let mut requests = fake.status_requests.subscribe();
    let thrice = requests.wait_for(|times| *times >= 3);
    let thrice = tokio::time::timeout(DEADLINE, thrice).await;
    thrice.expect("in time").expect("serving");
    *fake.status_override.lock() = Some(without_quorum());
    let status: serde_json::Value = serde_json::from_str(&next(&mut lines).await).expect("json");
    assert_eq!(status["quorum"], false);
}
