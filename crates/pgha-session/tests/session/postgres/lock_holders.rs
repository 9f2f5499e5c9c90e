//! Sessions that leave a server share one reading of `pg_locks`.

use pgha_core::Mono;
use pgha_session::{Leave, Options};

use super::dialogue::Dialogue;
use super::server::Server;

#[test]
fn a_shared_reading_misses_no_advisory_lock() {
    let server = Server::start();
    let open = |at| {
        let mut dialogue = Dialogue::new(&server, Options::default());
        dialogue.now = Mono::from_millis(at);
        dialogue
    };
    let leave = |dialogue: &mut Dialogue<'_>| {
        dialogue.session.set_leave(Some(Leave::Required));
        dialogue.finish();
    };
    let mut first = open(2);
    first.run(&[
        "CREATE FUNCTION claim(int) RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock($1)'",
    ]);
    let (mut free, mut early, mut late) = (open(1), open(1), open(3));
    free.run(&["SELECT 1"]);
    early.run(&["SELECT claim(1)"]);
    leave(&mut first);
    late.run(&["SELECT claim(2)"]);

    let outcomes = [&mut free, &mut early, &mut late].map(|dialogue| {
        (dialogue.functions, dialogue.shares_functions) = (first.functions.clone(), true);
        leave(dialogue);
        dialogue.events.join(" ")
    });
    assert!(first.functions.is_some());
    assert_eq!(outcomes, ["idle", "advisory_lock", "advisory_lock"]);
}
