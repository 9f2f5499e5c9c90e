//! Parses the output of `strace -f -y -xx` into file system events.

use std::collections::HashMap;
use std::path::PathBuf;

/// One system call that changes or syncs files.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Call {
    /// A file is opened.
    Open {
        path: PathBuf,
        create: bool,
        truncate: bool,
    },
    /// A write. Without an offset it continues after the previous one.
    Write {
        path: PathBuf,
        bytes: Vec<u8>,
        offset: Option<u64>,
    },
    SetLength {
        path: PathBuf,
        bytes: u64,
    },
    MakeDir(PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    /// `fsync` or `fdatasync`; both persist the file's length.
    Sync(PathBuf),
}

/// A call begins or ends; between the two, other threads may do anything.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum TraceEvent {
    Begins(u64, Call),
    /// The call returned successfully.
    Ends(u64, Call),
}

/// The traced system calls. `sync_file_range` is left out because it does not guarantee durability.
pub(super) const TRACED: &str = "open,openat,creat,write,pwrite64,writev,pwritev,pwritev2,ftruncate,\
    truncate,fallocate,rename,renameat,renameat2,unlink,unlinkat,rmdir,mkdir,mkdirat,fsync,fdatasync";

/// Parses a whole trace. Panics on an unknown call, because the model could never lose a write that
/// it skipped.
pub(super) fn read(text: &str) -> Vec<TraceEvent> {
    let mut begun: HashMap<&str, (u64, &str)> = HashMap::new();
    let mut steps = Vec::new();
    for (number, line) in (0..).zip(text.lines()) {
        let (thread, rest) = line.split_once(' ').expect(line);
        let rest = rest.trim_start();
        if rest.starts_with("+++") || rest.starts_with("---") {
            continue;
        }
        if let Some(resumed) = rest.strip_prefix("<... ") {
            let (id, start) = begun.remove(thread).expect(line);
            let (_, end) = resumed.split_once(" resumed>").expect(line);
            push_completion(&mut steps, id, &format!("{start}{end}"));
        } else if let Some(start) = rest.strip_suffix(" <unfinished ...>") {
            if let Some(call) = parse_call(start) {
                steps.push(TraceEvent::Begins(number, call));
            }
            begun.insert(thread, (number, start));
        } else {
            let (start, _) = rest.rsplit_once(" = ").expect(line);
            if let Some(call) = parse_call(start.trim_end().trim_end_matches(')')) {
                steps.push(TraceEvent::Begins(number, call));
            }
            push_completion(&mut steps, number, rest);
        }
    }
    steps
}

/// Adds the end of a call, unless it failed and so changed nothing.
fn push_completion(steps: &mut Vec<TraceEvent>, id: u64, whole: &str) {
    let (start, result) = whole.rsplit_once(" = ").expect(whole);
    if result.starts_with(['-', '?']) {
        return;
    }
    if let Some(mut call) = parse_call(start.trim_end().trim_end_matches(')')) {
        if let Call::Write { bytes, .. } = &mut call {
            bytes.truncate(result.trim().parse().expect(whole));
        }
        steps.push(TraceEvent::Ends(id, call));
    }
}

/// Parses a call without its closing parenthesis and result. Returns `None` for a read-only open.
fn parse_call(text: &str) -> Option<Call> {
    let (name, arguments) = text.split_once('(').expect(text);
    let arguments: Vec<&str> = arguments.split(", ").collect();
    let path = |number: usize| PathBuf::from(quoted(arguments[number]));
    let at =
        |number: usize| PathBuf::from(descriptor_path(arguments[number])).join(path(number + 1));
    let file = || PathBuf::from(descriptor_path(arguments[0]));
    let last = || arguments.last().expect(text).trim();
    Some(match name {
        "openat" => {
            let flags = arguments[2];
            if flags.starts_with("O_RDONLY") && !flags.contains("O_CREAT") {
                return None;
            }
            Call::Open {
                path: at(0),
                create: flags.contains("O_CREAT"),
                truncate: flags.contains("O_TRUNC"),
            }
        }
        "write" => Call::Write {
            path: file(),
            bytes: unhex(quoted_hex(arguments[1])),
            offset: None,
        },
        "pwrite64" => Call::Write {
            path: file(),
            bytes: unhex(quoted_hex(arguments[1])),
            offset: Some(last().parse().expect(text)),
        },
        "ftruncate" => Call::SetLength {
            path: file(),
            bytes: last().parse().expect(text),
        },
        "mkdir" => Call::MakeDir(path(0)),
        "rename" => Call::Rename(path(0), path(1)),
        "unlink" | "rmdir" => Call::Remove(path(0)),
        "unlinkat" => Call::Remove(at(0)),
        "fsync" | "fdatasync" => Call::Sync(file()),
        _ => panic!("the model of the disk does not know this call: {text}"),
    })
}

fn quoted_hex(argument: &str) -> &str {
    let text = argument.trim().strip_prefix('"').expect(argument);
    // Trailing dots mean that strace truncated the string.
    text.strip_suffix('"').expect("cut short by strace")
}

fn quoted(argument: &str) -> String {
    String::from_utf8(unhex(quoted_hex(argument))).expect(argument)
}

/// The path that `-y` prints after a descriptor, followed by `(deleted)` if the file is unlinked.
fn descriptor_path(argument: &str) -> String {
    let (_, path) = argument.split_once('<').expect(argument);
    let (path, behind) = path.split_once('>').expect(argument);
    String::from_utf8(unhex(path)).expect(argument) + behind
}

fn unhex(text: &str) -> Vec<u8> {
    let digits = text.split("\\x").skip(1);
    digits
        .map(|digits| u8::from_str_radix(digits, 16).expect(text))
        .collect()
}

#[test]
fn an_interrupted_call_begins_and_ends() {
    let text = "\
        7 openat(AT_FDCWD<\\x2f>, \"\\x2f\\x61\", O_RDWR|O_CREAT|O_CLOEXEC, 0666) = 3<\\x2f\\x61>\n\
        7 pwrite64(3<\\x2f\\x61>, \"\\x00\\xff\", 2, 512 <unfinished ...>\n\
        8 fsync(3<\\x2f\\x61>)       = 0\n\
        7 <... pwrite64 resumed>)    = 2\n\
        7 unlink(\"\\x2f\\x62\") = -1 ENOENT (No such file or directory)\n\
        7 +++ exited with 0 +++\n";
    let open = Call::Open {
        path: "/a".into(),
        create: true,
        truncate: false,
    };
    let write = Call::Write {
        path: "/a".into(),
        bytes: vec![0, 255],
        offset: Some(512),
    };
    let sync = Call::Sync("/a".into());
    assert_eq!(
        read(text),
        [
            TraceEvent::Begins(0, open.clone()),
            TraceEvent::Ends(0, open),
            TraceEvent::Begins(1, write.clone()),
            TraceEvent::Begins(2, sync.clone()),
            TraceEvent::Ends(2, sync),
            TraceEvent::Ends(1, write),
            TraceEvent::Begins(4, Call::Remove("/b".into())),
        ]
    );
}
