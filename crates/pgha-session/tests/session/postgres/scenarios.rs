//! What particular drivers and applications rely on.

use pgha_session::Options;

use super::dialogue::{Dialogue, extended, simple};
use super::server::Server;
use crate::wire::message;

#[test]
fn a_ping_fails_in_a_lost_transaction() {
    let server = Server::start();
    for ping in [simple("-- ping"), extended(""), message(b'S', "")] {
        let mut client = Dialogue::new(&server, Options::default());
        client.run(&["BEGIN", "SELECT pg_advisory_xact_lock(1)"]);
        client.fail_over();
        assert_eq!(client.request(&ping), "E(40001) Z(E)");
        assert_eq!(client.run(&[";"]), "E(40001) Z(E)");
        assert_eq!(client.run(&["ROLLBACK", ";"]), "I() Z(I)");
    }
}
