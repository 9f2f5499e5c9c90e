//! Builds this crate a second time, as the shared library that the first build embeds.

use std::env;
use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-changed=../pgha-board/src");
    println!("cargo::rustc-check-cfg=cfg(preloaded)");
    let variable = |name| env::var_os(name).expect("Cargo sets it");
    let out = PathBuf::from(variable("OUT_DIR"));
    // Omit the target's flags, which may request a static executable.
    let rustc = |name: &str, kind: &str, source: &str| {
        let mut command = Command::new(variable("RUSTC"));
        command.args([source, "--crate-name", name, "--crate-type", kind]);
        command.args(["--edition=2024", "-Copt-level=2", "-Cpanic=abort"]);
        command.args(["-Ctarget-feature=-crt-static", "--target"]);
        command.arg(variable("TARGET")).arg("--out-dir").arg(&out);
        command
    };
    let board = rustc("pgha_board", "rlib", "../pgha-board/src/lib.rs");
    let mut library = rustc("pgha_preload", "cdylib", "src/lib.rs");
    library.args(["--cfg=preloaded", "-Clto", "-Cstrip=debuginfo"]);
    library.args(["--extern=pgha_board", "-L"]).arg(&out);
    // PostgreSQL may use another C library than this build, so link against none. With `now`, a
    // missing function fails at load time.
    library.arg("-Clink-args=-nostdlib -Wl,-z,now,-z,relro,-z,noexecstack");
    let linker = cc::Build::new().get_compiler();
    library.arg(format!("-Clinker={}", linker.path().display()));
    for mut command in [board, library] {
        let is_built = command.status().is_ok_and(|status| status.success());
        assert!(is_built, "{command:?} failed");
    }
}
