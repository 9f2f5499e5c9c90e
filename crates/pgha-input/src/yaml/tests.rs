use super::*;

fn value(text: &str) -> (String, String) {
    let Node::Map(entries) = parse(&format!("ä: ü\nkey: {text}\n")).expect(text) else {
        panic!("no mapping");
    };
    let node = entries.into_iter().next_back().expect("the key").1;
    let typed = node.clone().typed().expect(text);
    (typed, node.read().expect(text))
}

#[test]
fn a_value_stays_as_it_was_typed() {
    let numbers = "0640 0987654 1e3 0x1F 1.10 +1 0o17 1e999 .inf 1_000 99999999999999999999 -0 1. -99999999999999999999";
    let words = "yes on True 12:30 2024-01-01";
    let texts = numbers.split(' ').chain(words.split(' '));
    for text in texts.chain(["n1  # a comment"]) {
        let (typed, _) = value(text);
        assert_eq!(typed, text.split("  #").next().expect("text"));
    }
    for (text, typed, read) in [
        ("1_000", "1_000", "1000"),
        ("1e3", "1e3", "1000"),
        ("True", "True", "true"),
        ("'0640'", "0640", "0640"),
        ("!!str 0640", "0640", "0640"),
        ("&a 0640", "0640", "640"),
        ("0640 # mode", "0640", "640"),
        ("{a: [0640]}", "", ""),
    ] {
        if typed.is_empty() {
            let wanted = Node::Plain {
                typed: "0640".to_owned(),
                read: "640".to_owned(),
            };
            let wanted = Node::Map(vec![("a".to_owned(), Node::List(vec![wanted]))]);
            assert_eq!(parse(text).expect("valid"), wanted);
            continue;
        }
        assert_eq!(value(text), (typed.to_owned(), read.to_owned()), "{text}");
    }
    // An alias has the value of its anchor.
    let node = parse("a: &mode 0640\nb: *mode\n").expect("valid");
    let Node::Map(entries) = node else {
        panic!("no mapping");
    };
    assert_eq!(entries[1].1.clone().typed().as_deref(), Some("0640"));
}

fn leaves(text: &str) -> Vec<String> {
    let Node::Map(entries) = parse(text).unwrap() else {
        panic!("no mapping");
    };
    let line = |(key, node): (String, Node)| format!("{key}={}", node.typed().unwrap());
    Node::flatten(entries).into_iter().map(line).collect()
}

#[test]
fn keys_and_merged_values_keep_their_spelling() {
    assert_eq!(
        leaves("007: a\n1.10: b\nno: c"),
        ["007=a", "1.10=b", "no=c"]
    );
    assert_eq!(leaves("---\na: 01\n...\n"), ["a=01"]);
    let mut text = "r: &staff {id: 007}\n".to_owned();
    for n in 0..1000 {
        text += &format!("a{n}: *staff\nb{n}: {{<<: *staff}}\n");
    }
    let all = leaves(&text);
    assert_eq!(
        all.iter().filter(|it| it.ends_with(".id=007")).count(),
        2001
    );
}

#[test]
fn only_quantities_are_normalized() {
    for (name, typed, expected) in [
        ("max_connections", "0200", "200"),
        ("max_connections", "1_000", "1000"),
        ("pg_stat_statements.max", "10_000", "10000"),
        ("random_page_cost", "1.10", "1.10"),
        ("log_file_mode", "0640", "0640"),
        ("application_name", "007", "007"),
        ("archive_command", ">\n cp %p\n /wal\n", "cp %p /wal"),
        ("myapp.id", "2024_01", "2024_01"),
        ("myapp.tenant", "007", "007"),
    ] {
        for scope in ["parameters", "member.n1", "role.replica"] {
            let key = format!("postgres.{scope}.{name}");
            assert_eq!(
                parse(typed).unwrap().setting(&key).unwrap(),
                expected,
                "{key}"
            );
        }
    }
}

#[test]
fn errors_name_the_line_and_the_fix() {
    let long = "x".repeat(100_000);
    for (text, expected) in [
        ("a: 1\na: 2", "line 2: key `a` appears twice"),
        ("a: 1\n---\nb: 2", "a second document"),
        ("null: 1", "line 1: a key is empty or `null`"),
        ("a: {{ s3cret }}", "`{` needs quotes"),
        ("a: !s3cret\nb: 1", "`!` needs quotes"),
        ("a: *s3cret", "`*` needs quotes"),
        ("a: &s3cret\nb: 1", "`&` needs quotes"),
        ("a: 's3cret", "line 1"),
        (
            "a\u{200b}: 1",
            "line 1: the key contains the invisible character U+200B",
        ),
        (&("[".repeat(40) + &"]".repeat(40)), "32 levels"),
        (&format!("? {long}\n: 1"), "512 bytes"),
        (&format!("- &a {long}\n{}", "- *a\n".repeat(200)), "16MiB"),
    ] {
        let Err(error) = parse(text) else {
            panic!("accepted: {expected}");
        };
        assert!(error.contains(expected), "{expected}: {error}");
        assert!(
            !error.contains("s3cret") && !error.contains('\n'),
            "{error}"
        );
    }
}
