//! A PostgreSQL of a version that pgha does not know yet.

use std::fs;

use pgha_data::{BINARIES, Installation, compatibility};

use crate::common::{self, installation};

/// Runs the real binaries disguised as version 99, with the output of one altered by `sed`.
fn try_out(changed: &str, by: &str) -> Result<(), String> {
    let (real, directory) = (installation(), tempfile::tempdir().unwrap());
    for name in BINARIES {
        let binary = real.binary(name).display().to_string();
        let script = match name {
            "postgres" => "echo 'postgres (PostgreSQL) 99beta1'".to_owned(),
            // Before version 16 it has no `--set`.
            "initdb" => format!("exec {binary} \"${{@/--set=*/--no-sync}}\""),
            _ if name == changed => format!("{binary} \"$@\" 2> >(sed '{by}' >&2) | sed '{by}'"),
            _ => format!("exec {binary} \"$@\""),
        };
        let path = directory.path().join(name);
        // Another test's child may inherit a file that this process has open for writing, and Linux
        // refuses to execute such a file.
        let draft = directory.path().join("draft");
        fs::write(&draft, format!("#!/bin/bash\nset -o pipefail\n{script}\n")).unwrap();
        let mut install = std::process::Command::new("install");
        assert!(install.arg(draft).arg(path).status().unwrap().success());
    }
    let found = Installation::find(Some(directory.path())).unwrap();
    compatibility::check_formats(&found).map_err(|error| error.to_string())
}

#[test]
fn newer_version_is_accepted_if_its_output_parses() {
    common::run(async {
        assert_eq!(try_out("", ""), Ok(()));
        for (binary, by) in [
            ("pg_controldata", "s/REDO location/redo position/"),
            ("pg_waldump", "s/error in WAL record/bad record/"),
        ] {
            let refusal = try_out(binary, by).unwrap_err();
            assert!(
                refusal.contains("99.0") && refusal.contains(binary),
                "{refusal}"
            );
        }
    });
}
