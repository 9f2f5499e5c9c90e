//! Builds the reserve library, which stops PostgreSQL from using the last free space on its disks.
//! The sidecar embeds it.

use std::path::PathBuf;

const SOURCES: [&str; 3] = ["src/reserve.c", "src/growth.c", "src/space.c"];

fn main() {
    println!("cargo::rerun-if-changed=src");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo names it"));
    let compiler = cc::Build::new().opt_level(2).debug(false).get_compiler();
    // Omit the target's flags, which may request a static executable.
    let status = std::process::Command::new(compiler.path())
        .args(["-shared", "-fPIC", "-O2", "-s", "-Wall", "-Wextra"])
        // PostgreSQL may use a different C library than this build. With `now`, a missing symbol
        // fails at load time.
        .args(["-nostdlib", "-fno-stack-protector", "-U_FORTIFY_SOURCE"])
        .args(SOURCES)
        .args(["-Wl,-z,now,-z,relro,-z,noexecstack", "-o"])
        .arg(out.join("reserve.so"))
        .status();
    let is_built = status.is_ok_and(|status| status.success());
    assert!(is_built, "{:?} did not build {SOURCES:?}", compiler.path());
}
