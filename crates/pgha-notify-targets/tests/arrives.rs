//! Tests what a real mail server and web server receive over TLS.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use pgha_core::Epoch;
use pgha_core::notification::{Notification, Topic};
use pgha_notify_targets::{Channel, Message, SendError, Target, parse};
use serde_json::Value;

struct Sink {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl Sink {
    fn start(directory: &Path) -> Self {
        // A self-signed CA certificate, as `openssl req -x509` creates.
        let own = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let signed = params.self_signed(&own).expect("a certificate");
        let (certificate, key) = (directory.join("ca.crt"), directory.join("key"));
        std::fs::write(&certificate, signed.pem()).expect("written");
        std::fs::write(&key, own.serialize_pem()).expect("written");
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sink.py");
        // Use the distribution's Python, which has the distribution's packages.
        let mut child = Command::new("/usr/bin/python3")
            .args([Path::new(script), &certificate, &key])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python3 and python3-aiosmtpd");
        let lines = BufReader::new(child.stdout.take().expect("piped"));
        Self { child, lines }
    }

    fn next(&mut self) -> Value {
        let mut line = String::new();
        self.lines.read_line(&mut line).expect("a line");
        serde_json::from_str(&line).expect(&line)
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn send(target: &Target, messages: &[Message]) -> Result<(), SendError> {
    match &target.channel {
        Channel::Mail(mail) => mail.send(messages),
        Channel::Hook(hook) => hook.send(messages),
        Channel::Script(path) => panic!("{path:?} is run by the caller"),
    }
}

#[test]
fn mail_and_requests_arrive_with_every_character() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut sink = Sink::start(directory.path());
    let ports = sink.next();
    let file = format!(
        "- {{mail: [dba@example.com, 'Ann Fox <ann@example.com>'], server: 'localhost:{mail}', user: pgha, password: pass word, ca_file: {ca}}}
- {{webhook: 'https://localhost:{web}/204', secret: s3cret, ca_file: {ca}}}
- {{slack: 'https://localhost:{web}/200', ca_file: {ca}}}
- {{name: gone, webhook: 'https://localhost:{web}/503', ca_file: {ca}}}
- {{name: never, webhook: 'https://localhost:{web}/422', ca_file: {ca}}}
- {{name: stranger, webhook: 'https://localhost:{web}/204'}}
- {{name: locked out, mail: a@example.com, server: 'localhost:{mail}', user: pgha, password: wrong, ca_file: {ca}}}
- {{name: moved, webhook: 'https://localhost:{web}/301', ca_file: {ca}}}
- {{name: left, mail: [gone@example.com, dba@example.com], server: 'localhost:{mail}', user: pgha, password: pass word, ca_file: {ca}}}",
        mail = ports["mail"],
        web = ports["web"],
        ca = directory.path().join("ca.crt").display(),
    );
    let targets = parse(&file, "db1").expect(&file);
    let notification = |about, text: &str| Notification {
        about,
        at: "2026-12-24T18:00:00Z".to_owned(),
        text: text.to_owned(),
        hint: "start it".to_owned(),
    };
    let messages = [
        notification(
            Topic::Problem("member <n3>".to_owned()),
            "member \"<n3>\"\nBcc: x@example.com is — öfter — away",
        ),
        notification(Topic::Primary(Epoch(3)), "n2 is primary"),
    ];
    let messages = messages.map(|notification| Message::new("main", "5a", 17, &notification));

    send(&targets[0], &messages).expect("taken");
    let mail = sink.next();
    assert_eq!(mail["tls"], true);
    assert_eq!(
        mail["readers"],
        serde_json::json!(["dba@example.com", "ann@example.com"])
    );
    let headers = &mail["headers"];
    let line = "PROBLEM: member \"<n3>\" Bcc: x@example.com is — öfter — away";
    assert_eq!(headers["subject"], format!("[main] {line} (and 1 more)"));
    assert_eq!(headers["message-id"], "<5a/17@pgha>");
    assert_eq!(headers["from"], "pgha@db1");
    assert!(headers.get("bcc").is_none(), "{headers}");
    let body = mail["body"].as_str().expect("text").replace("\r\n", "\n");
    let begin = format!("{line}\n2026-12-24T18:00:00Z\n-> start it\n\nn2 is primary");
    assert!(body.starts_with(&begin), "{body}");

    let left = send(&targets[8], &messages).expect_err("one is gone");
    let is_named = |why: &str| why.starts_with("gone@example.com: ") && why.contains("550");
    assert!(
        matches!(&left, SendError::Incomplete(why) if is_named(why)),
        "{left}"
    );
    assert_eq!(
        sink.next()["readers"],
        serde_json::json!(["dba@example.com"])
    );

    send(&targets[1], &messages[..1]).expect("taken");
    let post = sink.next();
    let body = post["body"].as_str().expect("text");
    let read: Value = serde_json::from_str(body).expect(body);
    assert_eq!(read["text"], messages[0].text);
    assert_eq!(
        [&read["kind"], &read["stage"], &read["subject"]],
        ["problem", "began", "member <n3>"]
    );
    assert_eq!(
        post["headers"]["x-pgha-signature"].as_str().map(str::len),
        Some(71)
    );

    send(&targets[2], &messages).expect("taken");
    let post = sink.next();
    let body = post["body"].as_str().expect("text");
    assert!(body.contains("&lt;n3&gt;"), "{body}");

    let refused = |index: usize| send(&targets[index], &messages[..1]).expect_err("refused");
    let text = "the server returned 503 Service Unavailable: this is the answer";
    assert_eq!(refused(3), SendError::Failed(text.to_owned()));
    assert!(matches!(refused(4), SendError::Refused(_)));
    let moved = refused(7).to_string();
    assert!(
        moved.contains("301") && moved.contains("/elsewhere"),
        "{moved}"
    );
    let unknown = refused(5).to_string();
    assert!(
        unknown.to_lowercase().contains("certificate") || unknown.contains("UnknownIssuer"),
        "{unknown}"
    );
    let locked_out = refused(6).to_string();
    assert!(
        locked_out.contains("535") && locked_out.starts_with("localhost:"),
        "{locked_out}"
    );
}
