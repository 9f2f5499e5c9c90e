use super::*;

const FIRST: &str = "000000010000000000000001";
const SECOND: &str = "000000010000000000000002";

struct Server {
    _directory: tempfile::TempDir,
    archiving: Archiving,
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
    let program = directory.path().join("pgbackrest");
    // Write it from a child: a file cannot be executed while a fork of this process has it open for
    // writing.
    let script = "printf '#!/bin/sh\\n%s\\n' \"$1\" >\"$0\" && chmod 700 \"$0\"";
    let made = Command::new("sh")
        .args(["-c", script])
        .arg(&program)
        .arg(pgbackrest)
        .status();
    assert!(made.expect("sh").success());
    note_timeline(directory.path(), TimelineId(1));
    let archiving = Archiving {
        program,
        directory: directory.path().to_owned(),
        stanza: "main".to_owned(),
        waits_max: 1000,
        file: Path::new("pg_wal").join(FIRST),
        data_dir,
    };
    Server {
        _directory: directory,
        archiving,
    }
}

#[test]
fn a_primary_sends_and_says_why_not() {
    let server = server("echo 'ERROR: [082]: no room' >&2; exit 82");
    let directory = &server.archiving.directory;
    assert_eq!(server.archiving.run(), Outcome::Again);
    let (since, why) = failing(directory).expect("noted");
    assert_eq!((since > 0, why.as_str()), (true, "no room"));
    let good = Archiving {
        program: "/bin/true".into(),
        ..server.archiving.clone()
    };
    assert_ne!(server.archiving.program, good.program);
    assert_eq!(good.run(), Outcome::Done);
    assert_eq!(failing(directory), None);
    assert_eq!(sent(directory).expect("noted").0, FIRST);
}

#[test]
fn a_replica_keeps_what_the_repository_lacks() {
    let server = server("exit 1");
    let directory = &server.archiving.directory;
    let signal = server.archiving.data_dir.join("standby.signal");
    fs::write(signal, "").expect("written");
    let waits = server.archiving.clone();
    let waiting = std::thread::spawn(move || waits.run());
    std::thread::sleep(2 * LOOK);
    assert!(!waiting.is_finished());
    note_archived(directory, SECOND);
    assert_eq!(waiting.join().expect("ended"), Outcome::Done);

    note_archived(directory, "");
    note_no_archive(directory);
    assert_eq!(server.archiving.run(), Outcome::Done);
    assert_eq!(sent(directory), None);
}

#[test]
fn a_timeline_waits_until_it_is_the_clusters() {
    let server = server("exit 0");
    let next = Archiving {
        file: "pg_wal/00000002.history".into(),
        ..server.archiving.clone()
    };
    let sending = std::thread::spawn(move || next.run());
    std::thread::sleep(2 * LOOK);
    assert!(!sending.is_finished());
    note_timeline(&server.archiving.directory, TimelineId(2));
    assert_eq!(sending.join().expect("ended"), Outcome::Done);
}

#[test]
fn nothing_waits_for_the_archive_while_postgresql_stops() {
    let server = server("sleep 60");
    let file = server.archiving.data_dir.join("postmaster.pid");
    let sends = server.archiving.clone();
    let sending = std::thread::spawn(move || sends.run());
    std::thread::sleep(LOOK);
    fs::write(file, "1\n\n\n\n\n\n\nstopping\n").expect("written");
    assert_eq!(sending.join().expect("ended"), Outcome::Stopping);
}

#[test]
fn the_disk_is_not_filled_for_a_lost_repository() {
    let server = server("exit 1");
    let full = Archiving {
        waits_max: 199,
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
    assert_eq!(server.archiving.run(), Outcome::Again);
    let history = server.archiving.data_dir.join("pg_wal/00000002.history");
    fs::write(history, "").expect("written");
    assert_eq!(server.archiving.run(), Outcome::Done);
}

#[test]
fn names_are_compared_as_far_as_they_mean_the_same() {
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
