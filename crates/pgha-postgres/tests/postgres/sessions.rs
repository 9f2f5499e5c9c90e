//! pgha's own sessions: what they report, that user settings do not affect them, and that a full or
//! slow server is not mistaken for a dead one.

mod collations;

mod privileges;

use std::time::Duration;

use nix::sys::signal::Signal;
use pgha_core::{Lsn, TimelineId};
use pgha_data::control::ClusterState;
use pgha_data::prepare_primary;
use pgha_postgres::session::{LoginOutcome, try_login};
use pgha_postgres::{Session, SessionError};
use tokio_postgres::NoTls;

use crate::common::{self, LIMIT, Node, execute, installation, parameters};

#[test]
fn probe_reports_primary_state() {
    common::run(async {
        let (mut node, mut session) = Node::primary("n1").await;
        let probe = session.probe(LIMIT).await.unwrap();
        assert!(!probe.in_recovery);
        assert_eq!(probe.timeline, TimelineId(1));
        assert!(probe.receiver.is_none() && probe.walsenders.is_empty() && probe.slots.is_empty());
        assert!(probe.flush.unwrap() > Lsn::ZERO);
        assert!(session.flush_lsn(LIMIT).await.unwrap() >= probe.flush.unwrap());
        let identity = session.identify(LIMIT).await.unwrap();
        assert_eq!(identity.system_identifier, probe.system_identifier);
        assert_eq!(identity.timeline, TimelineId(1));
        session.synchronous_barrier(LIMIT).await.unwrap();

        node.stop(Signal::SIGINT).await;
        let error = session.probe(LIMIT).await.unwrap_err();
        assert!(matches!(error, SessionError::Closed(_)), "{error:?}");
        let error = Session::connect(&node.session_options(), LIMIT).await.err();
        let is_refused = matches!(error, Some(SessionError::Refused(_)));
        assert!(is_refused, "{error:?}");
        assert_eq!(node.cluster().control.state, ClusterState::ShutDown);
    });
}

/// Neither ALTER ROLE nor a function in a user's schema may affect pgha's own sessions.
#[test]
fn sessions_are_pinned() {
    common::run(async {
        let (node, session) = Node::primary("n1").await;
        let client = node.client().await;
        let unusual = "ALTER ROLE postgres SET statement_timeout = '1ms';
             ALTER ROLE postgres SET search_path = evil, pg_catalog;
             ALTER ROLE postgres SET default_transaction_read_only = on;
             CREATE SCHEMA evil;
             CREATE FUNCTION evil.pg_is_in_recovery() RETURNS bool LANGUAGE sql AS 'SELECT true'";
        execute(&client, unusual).await;
        // Version 13 has no idle session timeout.
        let limits_idle = installation().version.major >= 14;
        if limits_idle {
            let sql = "ALTER ROLE postgres SET idle_session_timeout = '100ms'";
            execute(&client, sql).await;
        }
        drop(session);
        let mut session = node.session().await;
        // An ordinary session of the role is terminated for being idle; pgha's is not.
        let victim = node.client().await;
        let deadline = tokio::time::Instant::now() + LIMIT;
        while limits_idle && !victim.is_closed() {
            let is_late = tokio::time::Instant::now() >= deadline;
            assert!(!is_late, "idle_session_timeout did not act");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(!session.probe(LIMIT).await.unwrap().in_recovery);
        // It may write, too.
        session.ensure_own_role(LIMIT).await.unwrap();
    });
}

/// M11: with all connections in use, the persistent session still responds, and the error for a new
/// one shows that PostgreSQL is alive.
#[test]
fn a_full_connection_table_is_not_a_hang() {
    common::run(async {
        let (mut node, session) = Node::primary("n1").await;
        drop(session);
        node.stop(Signal::SIGINT).await;
        node.settings.parameters = parameters(&[("max_connections", "12")]);
        prepare_primary(&node.layout.data_dir).unwrap();
        node.start(None);
        let mut session = node.session().await;
        let mut clients = Vec::new();
        let error = loop {
            let connected = tokio_postgres::Config::new()
                .host_path(&node.layout.socket_dir)
                .port(node.port)
                .user("postgres")
                .connect(NoTls)
                .await;
            match connected {
                Ok((client, connection)) => {
                    tokio::spawn(connection);
                    clients.push(client);
                    assert!(clients.len() < 20);
                }
                Err(error) => break error,
            }
        };
        assert_eq!(error.code().unwrap().code(), "53300");
        let error = Session::connect(&node.session_options(), LIMIT).await.err();
        let is_full = matches!(error, Some(SessionError::TooManyConnections(_)));
        assert!(is_full, "{error:?}");
        assert!(!session.probe(LIMIT).await.unwrap().in_recovery);
        let answer = try_login(&node.session_options(), LIMIT).await;
        assert_eq!(answer, LoginOutcome::Answered);
    });
}

/// A lock on a catalog that the monitoring views join does not block a probe. A frozen PostgreSQL
/// times out, and the session works again once it resumes.
#[test]
fn slow_server_is_distinguished_from_dead() {
    common::run(async {
        let (node, mut session) = Node::primary("n1").await;
        session.probe(LIMIT).await.unwrap();
        let client = node.client().await;
        let lock = "BEGIN; LOCK pg_authid, pg_database IN ACCESS EXCLUSIVE MODE";
        execute(&client, lock).await;
        session.probe(Duration::from_secs(5)).await.unwrap();
        execute(&client, "ROLLBACK").await;

        let short = Duration::from_millis(200);
        node.signal(Signal::SIGSTOP);
        let error = Session::connect(&node.session_options(), short).await.err();
        let is_silent = matches!(error, Some(SessionError::Timeout { .. }));
        assert!(is_silent, "{error:?}");
        // Sessions that are open do not notice.
        session.probe(LIMIT).await.unwrap();
        let unanswered = try_login(&node.session_options(), short).await;
        assert!(
            matches!(unanswered, LoginOutcome::Unanswered(_)),
            "{unanswered:?}"
        );
        node.signal(Signal::SIGCONT);
        let options = node.session_options();
        assert_eq!(try_login(&options, LIMIT).await, LoginOutcome::Answered);
        // Where there is no socket any more, clients may still come over TCP.
        let socket = format!(".s.PGSQL.{}", node.port);
        let socket = node.layout.socket_dir.join(socket);
        std::fs::rename(&socket, socket.with_extension("away")).unwrap();
        let unknown = try_login(&options, LIMIT).await;
        assert!(
            matches!(unknown, LoginOutcome::Inconclusive(_)),
            "{unknown:?}"
        );
        std::fs::rename(socket.with_extension("away"), &socket).unwrap();

        execute(&client, "CREATE TABLE t (id int); BEGIN; LOCK t").await;
        let lock = "LOCK pg_replication_origin IN ACCESS EXCLUSIVE MODE";
        execute(&client, lock).await;
        let error = session.fork_rows(short).await.unwrap_err();
        assert!(matches!(error, SessionError::Timeout { .. }), "{error:?}");
        // The statement was cancelled: the lock is still held, and the session answers.
        session.probe(LIMIT).await.unwrap();
    });
}
