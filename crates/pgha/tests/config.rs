//! Tests how the binary reads its configuration: exit codes and output.

use std::process::{Command, Output};

use pgha_core::Level;

/// Runs `pgha check-config` with space-separated arguments.
fn check_config(line: &str, variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pgha"));
    command.env_clear().envs(variables.iter().copied());
    command.arg("check-config").args(line.split_whitespace());
    command.output().expect("can be started")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("text")
}

#[test]
fn a_good_configuration_is_printed_with_its_sources() {
    let arguments = "--name n1 --advertise 127.0.0.1:7400";
    let output = check_config(arguments, &[("PGHA_CLUSTER", "orders")]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let table = text(&output.stdout);
    let lines = table.lines().map(|line| line.split_whitespace().collect());
    let lines: Vec<Vec<&str>> = lines.collect();
    for line in [
        ["env", "cluster", "orders"],
        ["flag", "name", "n1"],
        ["default", "listen", "0.0.0.0:7400"],
    ] {
        assert!(
            lines.iter().any(|found| *found == line),
            "{line:?}: {table}"
        );
    }
    assert!(table.contains("warning: peers is not set"), "{table}");
}

#[test]
fn the_report_is_also_json() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let content = "name: n1\nadvertise: db1:7400\npostgres: {superuser_password: s3cret}";
    std::fs::write(file.path(), content).expect("written");
    let path = file.path().to_str().expect("text");
    let output = check_config("--output json", &[("PGHA_CONFIG", path)]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("json");
    let keys = &value["keys"];
    let name = serde_json::json!({"value": "n1", "source": "file"});
    assert_eq!(keys["name"], name);
    assert_eq!(keys["postgres.superuser_password"]["source"], "file");
    assert!(!text(&output.stdout).contains("s3cret"));
}

#[test]
fn an_error_is_one_line_with_exit_code_2() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "clustr: x").expect("written");
    let path = file.path().to_str().expect("text");
    let of_file = format!("--config {path}");
    let initial = "--advertise a:1 --initial postgres.parameters.archive_command=cp";
    for (arguments, word) in [
        ("--listen nowhere", "listen = \"nowhere\""),
        (&of_file, "`clustr`"),
        ("--join a", "HOST:PORT"),
        (initial, "each member's configuration"),
        ("--pg-drect true", "'--pg-direct'"),
        ("--frobnicate", "--frobnicate"),
        ("--listen", "--listen <IP:PORT>"),
        ("", "--advertise"),
    ] {
        let output = check_config(&format!("--name n1 {arguments}"), &[]);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
        let error = text(&output.stderr);
        assert!(
            error.contains(word) && error.lines().count() == 1,
            "{arguments:?}: {error}"
        );
        assert!(output.stdout.is_empty(), "{output:?}");
    }
}

#[test]
fn a_switch_takes_its_value_as_every_flag_does() {
    for (switch, expected) in [
        ("--pg-direct", "true"),
        ("--pg-direct true", "true"),
        ("--pg-direct=false", "false"),
        ("--pg-direct false", "false"),
    ] {
        let rest = "--name n1 --advertise 127.0.0.1:7400";
        let output = check_config(&format!("{switch} {rest}"), &[]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let mut lines = text(&output.stdout).lines();
        let line = lines.find(|line| line.contains("postgres.direct"));
        let line = line.expect("the key");
        assert!(line.ends_with(expected), "{line}");
    }
}

#[test]
fn nothing_is_touched_by_a_refused_run() {
    let parent = tempfile::tempdir().expect("a directory");
    let data_dir = parent.path().join("data");
    let output = Command::new(env!("CARGO_BIN_EXE_pgha"))
        .env_clear()
        .args(["run", "--name", "n1", "--data-dir"])
        .arg(&data_dir)
        .args(["--advertise", "127.0.0.1:7400", "--initial", "lease_ms=5"])
        .output()
        .expect("can be started");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert_eq!(text(&output.stderr).lines().count(), 1, "{output:?}");
    assert!(!data_dir.exists());
}

/// A sidecar asks its replacement, so one of an old cluster keeps running.
#[test]
fn knows_level_accepts_only_the_levels_that_this_binary_runs() {
    let (oldest, known) = (Level::OLDEST.0, Level::KNOWN.0);
    for level in oldest - 1..=known + 1 {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pgha"));
        let status = command.args(["knows-level", &level.to_string()]).status();
        let is_known = status.expect("can be started").success();
        assert_eq!(is_known, (oldest..=known).contains(&level), "{level}");
    }
}
