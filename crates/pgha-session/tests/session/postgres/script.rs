//! A small language for what a client sends.
//!
//! A word in uppercase is a Query, in which `+` joins statements. In lowercase, it is Parse, Bind,
//! Describe and Execute, or the protocol message that it names. At `.`, the client waits for all
//! responses. Each statement writes a number of its own.

use crate::wire::{extended, message, value};

pub(super) const SCHEMA: &str = "
    CREATE TABLE ledger (id int, xid xid8 DEFAULT pg_current_xact_id());
    CREATE TABLE deferred (id int UNIQUE DEFERRABLE INITIALLY DEFERRED);
    CREATE FUNCTION add(int) RETURNS void LANGUAGE sql AS 'INSERT INTO ledger VALUES ($1)';
    CREATE PROCEDURE store(id int) LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO ledger VALUES (id); COMMIT; END'";
const TENANT: &str = "app.tenant";
/// A setting that the server reports in ParameterStatus messages.
pub(super) const REPORTED: &str = "application_name";

/// What a statement means to the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Begin,
    Commit {
        chains: bool,
    },
    Rollback,
    Savepoint,
    RollbackToSavepoint,
    Insert(u64),
    /// Inserts through a utility statement, which may commit by itself.
    Utility(u64),
    Set(&'static str, u64),
    Show(&'static str),
    Notify,
    Prepare,
    Deallocate,
    Other,
}

/// A message, with the statements that it belongs to.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) bytes: Vec<u8>,
    pub(super) actions: Vec<Action>,
}

impl Sent {
    pub(super) fn tag(&self) -> u8 {
        self.bytes[0]
    }
}

fn statement(word: &str, id: u64) -> (Action, String) {
    let (action, sql) = match &*word.to_lowercase() {
        "begin" => (Action::Begin, "BEGIN"),
        "commit" => (Action::Commit { chains: false }, "COMMIT"),
        "chain" => (Action::Commit { chains: true }, "COMMIT AND CHAIN"),
        "rollback" => (Action::Rollback, "ROLLBACK"),
        "savepoint" => (Action::Savepoint, "SAVEPOINT a"),
        "undo" => (Action::RollbackToSavepoint, "ROLLBACK TO a"),
        "insert" => (Action::Insert(id), "INSERT INTO ledger VALUES (#)"),
        "select" => (
            Action::Insert(id),
            "WITH w AS (INSERT INTO ledger VALUES (#)) SELECT 1",
        ),
        "add" => (Action::Insert(id), "SELECT add(#)"),
        "call" => (Action::Utility(id), "CALL store(#)"),
        "do" => (Action::Utility(id), "DO 'BEGIN CALL store(#); END'"),
        "copy" => (Action::Utility(id), "COPY ledger (id) FROM STDIN"),
        "set" => (Action::Set(TENANT, id), "SET app.tenant = #"),
        "set_config" => (
            Action::Set(TENANT, id),
            "SELECT set_config('app.tenant', '#', false)",
        ),
        "show" => (Action::Show(TENANT), "SHOW app.tenant"),
        "read" => (Action::Show(TENANT), "SELECT current_setting('app.tenant')"),
        "set_name" => (Action::Set(REPORTED, id), "SET application_name = #"),
        "show_name" => (Action::Show(REPORTED), "SHOW application_name"),
        "notify" => (Action::Notify, "NOTIFY channel"),
        "prepare" => (
            Action::Prepare,
            "PREPARE s AS INSERT INTO ledger VALUES ($1)",
        ),
        "execute" => (Action::Insert(id), "EXECUTE s(#)"),
        "deallocate" => (Action::Deallocate, "DEALLOCATE s"),
        "local" => (Action::Other, "SET LOCAL TimeZone = 'Asia/Tokyo'"),
        "fail" => (Action::Other, "SELECT 1 / 0"),
        "violate" => (Action::Other, "INSERT INTO deferred VALUES (1), (1)"),
        "create" => (Action::Other, "CREATE VIEW v AS SELECT 1 a"),
        "widen" => (Action::Other, "CREATE OR REPLACE VIEW v AS SELECT 1 a, 2 b"),
        "drop" => (Action::Other, "DROP VIEW v"),
        _ => panic!("unknown word {word}"),
    };
    (action, sql.replace('#', &id.to_string()))
}

fn messages(word: &str, id: &mut u64) -> Vec<Sent> {
    let mut next_id = || {
        *id += 1;
        *id
    };
    let parse = |name| {
        message(
            b'P',
            format!("{name}\0INSERT INTO ledger VALUES ($1)\0\0\0"),
        )
    };
    let bind = |name, id: u64| {
        let head = format!("\0{name}\0\0\0\0\x01").into_bytes();
        let body = [head, value(id.to_string().as_bytes()), vec![0, 0]].concat();
        (
            vec![message(b'B', body), message(b'E', [0; 5])],
            vec![Action::Insert(id)],
        )
    };
    let (messages, actions) = match word {
        "sync" => (vec![message(b'S', "")], vec![]),
        "flush" => (vec![message(b'H', "")], vec![]),
        "data" => (
            vec![message(b'd', format!("{id}\n")), message(b'c', "")],
            vec![],
        ),
        "parse" => (vec![parse("s")], vec![Action::Prepare]),
        "describe" => (vec![message(b'D', "Ss\0")], vec![]),
        "bind" => bind("s", next_id()),
        "close" => (vec![message(b'C', "Ss\0")], vec![Action::Deallocate]),
        "parse_view" => (vec![message(b'P', "s\0TABLE v LIMIT $1\0\0\0")], vec![]),
        "parse_unnamed" => (vec![parse("")], vec![]),
        "bind_unnamed" => bind("", next_id()),
        _ if word.starts_with(char::is_uppercase) => {
            let (actions, sql): (_, Vec<_>) =
                word.split('+').map(|it| statement(it, next_id())).unzip();
            (vec![message(b'Q', sql.join(";") + "\0")], actions)
        }
        _ => {
            let (action, sql) = statement(word, next_id());
            (extended(sql.as_bytes()).into(), vec![action])
        }
    };
    messages
        .into_iter()
        .map(|bytes| Sent {
            bytes,
            actions: actions.clone(),
        })
        .collect()
}

/// Returns the groups of messages that are sent without waiting.
pub(super) fn parse(script: &str) -> impl Iterator<Item = Vec<Sent>> {
    let mut id = 0;
    script.split('.').map(move |group| {
        group
            .split_whitespace()
            .flat_map(|word| messages(word, &mut id))
            .collect()
    })
}
