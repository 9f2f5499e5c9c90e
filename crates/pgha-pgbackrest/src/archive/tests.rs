use super::*;

const FIRST: &str = "000000010000000000000001";
const SECOND: &str = "000000010000000000000002";

struct Server {
    _directory: tempfile::TempDir,
    archiving: ArchiveCommand,
}

/// A running primary whose pgBackRest is this shell command.
fn server(pgbackrest: &str) -> Server {
    let directory = tempfile::tempdir().expect("a directory");
    let data_dir = directory.path().join("postgres");
    fs::create_dir_all(data_dir.join("pg_wal/archive_status")).expect("made");
    fs::write(data_dir.join("postmaster.pid"), "1\n\n\n\n\n\n\nready   \n").expect("written");
    for name in [FIRST, SECOND] {
        fs::write(data_dir.join("pg_wal").join(name), [0; 100]).expect("written");
        let ready = format!("pg_wal/archive_status/{name}.ready");
        fs::write(data_dir.join(ready), "").expect("written");
    }
    let binary = directory.path().join("pgbackrest");
    // Write it from a child: a file cannot be executed while a fork of this process has it open for
    // writing.
    let script = "printf '#!/bin/sh\\n%s\\n' \"$1\" >\"$0\" && chmod 700 \"$0\"";
    let made = Command::new("sh")
        .args(["-c", script])
        .arg(&binary)
        .arg(pgbackrest)
        .status();
    assert!(made.expect("sh").success());
    record_timeline(directory.path(), TimelineId(1));
    let archiving = ArchiveCommand {
        binary,
        directory: directory.path().to_owned(),
        stanza: "main".to_owned(),
        backlog_bytes_max: 1000,
        file: Path::new("pg_wal").join(FIRST),
        data_dir,
        is_after_shutdown: false,
    };
    Server {
        _directory: directory,
        archiving,
    }
}

#[test]
fn primary_pushes_wal_and_records_failures() {
    let server = server("echo 'ERROR: [082]: no room' >&2; exit 82");
    let directory = &server.archiving.directory;
    assert_eq!(server.archiving.run(), Outcome::Retry);
    let (since, why) = failing_since(directory).expect("noted");
    assert_eq!((since > 0, why.as_str()), (true, "no room"));
    let good = ArchiveCommand {
        binary: "/bin/true".into(),
        ..server.archiving.clone()
    };
    assert_ne!(server.archiving.binary, good.binary);
    assert_eq!(good.run(), Outcome::Done);
    assert_eq!(failing_since(directory), None);
    assert_eq!(last_archived(directory).expect("noted").0, FIRST);
}

#[test]
fn replica_keeps_unarchived_wal() {
    let server = server("exit 1");
    let directory = &server.archiving.directory;
    let signal = server.archiving.data_dir.join("standby.signal");
    fs::write(signal, "").expect("written");
    let waits = server.archiving.clone();
    let waiting = std::thread::spawn(move || waits.run());
    std::thread::sleep(2 * POLL_INTERVAL);
    assert!(!waiting.is_finished());
    record_archived(directory, SECOND);
    assert_eq!(waiting.join().expect("ended"), Outcome::Done);

    record_archived(directory, "");
    record_no_archive(directory);
    assert_eq!(server.archiving.run(), Outcome::Done);
    assert_eq!(last_archived(directory), None);
}

#[test]
fn new_timeline_is_archived_only_once_recorded() {
    let server = server("exit 0");
    let next = ArchiveCommand {
        file: "pg_wal/00000002.history".into(),
        ..server.archiving.clone()
    };
    let sending = std::thread::spawn(move || next.run());
    std::thread::sleep(2 * POLL_INTERVAL);
    assert!(!sending.is_finished());
    record_timeline(&server.archiving.directory, TimelineId(2));
    assert_eq!(sending.join().expect("ended"), Outcome::Done);
}

#[test]
fn nothing_waits_for_the_archive_while_postgresql_stops() {
    let server = server("sleep 60");
    let file = server.archiving.data_dir.join("postmaster.pid");
    let sends = server.archiving.clone();
    let sending = std::thread::spawn(move || sends.run());
    std::thread::sleep(POLL_INTERVAL);
    fs::write(file, "1\n\n\n\n\n\n\nstopping\n").expect("written");
    assert_eq!(sending.join().expect("ended"), Outcome::Stopping);
}

#[test]
fn wal_is_dropped_when_backlog_is_full() {
    let server = server("exit 1");
    let full = ArchiveCommand {
        backlog_bytes_max: 199,
        ..server.archiving.clone()
    };
    assert_eq!(full.run(), Outcome::Done);
    assert_eq!(gap(&full.directory).as_deref(), Some(FIRST));
    close_gap(&full.directory);
    assert_eq!(gap(&full.directory), None);
}

#[test]
fn a_file_of_the_former_timeline_may_differ() {
    let server = server("echo 'ERROR: [045]: already exists' >&2; exit 45");
    assert_eq!(server.archiving.run(), Outcome::Retry);
    let history = server.archiving.data_dir.join("pg_wal/00000002.history");
    fs::write(history, "").expect("written");
    assert_eq!(server.archiving.run(), Outcome::Done);
}

#[test]
fn file_names_are_compared_by_timeline_or_segment_prefix() {
    for (name, archived, expected) in [
        ("00000002.history", "000000020000000000000003", true),
        ("00000003.history", "000000020000000000000003", false),
        ("000000010000000000000002.partial", SECOND, true),
        ("000000010000000000000002.00000028.backup", SECOND, true),
        (SECOND, FIRST, false),
    ] {
        assert_eq!(is_covered(name, archived), expected, "{name}");
    }
}
