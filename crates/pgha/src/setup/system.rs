//! What setup changes on this host, as root.

use std::fs::{self, OpenOptions, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context as _, bail, ensure};
use nix::unistd::User;

const SERVICE: &str = "pgha";

/// Fails if the service is not installed.
pub(super) fn require_service() -> anyhow::Result<()> {
    let shown = Command::new("systemctl").args(["cat", SERVICE]).output();
    ensure!(
        shown.is_ok_and(|output| output.status.success()),
        "systemd service {SERVICE} not found: install the pgha package, or start `pgha run` by other means"
    );
    Ok(())
}

/// Runs a shell command, as an operator would type it.
pub(super) fn shell(command: &str) -> anyhow::Result<()> {
    let output = Command::new("sh").args(["-c", command]).output()?;
    ensure!(
        output.status.success(),
        "`{command}` failed: {}",
        stderr_line(&output)
    );
    Ok(())
}

fn stderr_line(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    stderr.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Creates a root-owned directory and its missing parents with mode 0755, because root's umask
/// might lock the service out.
fn make_dir(path: &Path) -> anyhow::Result<()> {
    if path.exists() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        make_dir(parent)?;
    }
    fs::create_dir(path)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o755)))
        .with_context(|| format!("could not create directory {}", path.display()))
}

/// Makes a directory private to one user, creating it if necessary.
pub(super) fn make_private_dir(path: &Path, owner: (u32, u32)) -> anyhow::Result<()> {
    make_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o700))
        .and_then(|()| chown(path, Some(owner.0), Some(owner.1)))
        .with_context(|| {
            format!(
                "could not set the owner and permissions of {}",
                path.display()
            )
        })
}

/// Writes a file atomically by a rename, creating its directory if necessary.
pub(super) fn write(path: &Path, text: &str, owner: (u32, u32), mode: u32) -> anyhow::Result<()> {
    path.parent().map_or(Ok(()), make_dir)?;
    let temporary = path.with_extension("new");
    let write = || {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&temporary)?;
        file.write_all(text.as_bytes())?;
        chown(&temporary, Some(owner.0), Some(owner.1))?;
        fs::set_permissions(&temporary, Permissions::from_mode(mode))?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    write().with_context(|| format!("could not write {}", path.display()))
}

/// This makes systemd reload its units, which can take a second.
pub(super) fn enable_service() -> anyhow::Result<()> {
    shell(&format!("systemctl enable {SERVICE}"))
}

/// Starts the service. Returns its status text once the member is up.
pub(super) fn start_service() -> anyhow::Result<String> {
    // Restart, because it may be running with an earlier configuration.
    if shell(&format!("systemctl restart {SERVICE}")).is_err() {
        let log = Command::new("journalctl")
            .args(["--unit", SERVICE, "--lines", "20", "--output", "cat"])
            .output()?;
        let log = String::from_utf8_lossy(&log.stdout);
        let mut lines = log.lines().rev();
        let why = lines.find(|line| line.contains("ERROR") || line.starts_with("pgha: "));
        bail!(
            "service {SERVICE} failed to start and will keep retrying: {}; see `journalctl -u {SERVICE}` for details",
            why.unwrap_or("no error found in the log")
        );
    }
    Ok(property("StatusText"))
}

/// Enables the service, and starts it unless it runs. Returns whether either was needed.
pub(super) fn ensure_service() -> anyhow::Result<bool> {
    let was_ready = property("UnitFileState") == "enabled" && property("ActiveState") == "active";
    shell(&format!("systemctl enable --now {SERVICE}")).map(|()| !was_ready)
}

/// Returns a systemd property of the service; empty without systemd.
pub(super) fn property(name: &str) -> String {
    let shown = Command::new("systemctl")
        .args(["show", "--property", name, "--value", SERVICE])
        .output();
    let shown = shown.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    shown.unwrap_or_default()
}

const LOGIND: &str = "/etc/systemd/logind.conf.d/pgha.conf";
/// The highest system UID in Debian's build of systemd.
const SYSTEM_UID_MAX: u32 = 999;

/// Returns true if systemd would delete PostgreSQL's shared memory when the user's last session
/// closes, which makes queries fail. System users are exempt, but `adduser postgres` creates a
/// regular one.
pub(super) fn is_ipc_removed_at_logout(account: &User) -> bool {
    let query = || {
        let manager =
            "org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager";
        let mut command = Command::new("busctl");
        command.arg("get-property").args(manager.split(' '));
        command.arg("RemoveIPC").output()
    };
    account.uid.as_raw() > SYSTEM_UID_MAX
        && query().is_ok_and(|output| output.stdout.trim_ascii() == b"b true")
}

/// Describes what [`disable_remove_ipc`] does.
pub(super) fn describe_remove_ipc(account: &User) -> String {
    format!(
        "prevent systemd from removing shared memory when {} logs out: {LOGIND}",
        account.name
    )
}

pub(super) fn disable_remove_ipc() -> anyhow::Result<()> {
    let text = "# Written by `pgha setup`: the account that runs PostgreSQL is not a system user.\n[Login]\nRemoveIPC=no\n";
    write(Path::new(LOGIND), text, (0, 0), 0o644)?;
    shell("systemctl restart systemd-logind")
}

const CAPABILITIES: &str = "/etc/systemd/system/pgha.service.d/virtual-ip.conf";
const CAPABILITIES_TEXT: &str = "\
# Written by `pgha setup`, as virtual_ip is set: the sidecar changes an interface and announces the address. PostgreSQL and
# scripts do not inherit it.
[Service]
AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW
CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW
RestrictAddressFamilies=AF_PACKET
";

/// Describes what [`set_capabilities`] does.
pub(super) fn describe_capabilities() -> String {
    format!("allow the service to manage the virtual IP: {CAPABILITIES}")
}

/// Grants the service the capabilities for a virtual IP, or removes those from an earlier setup.
/// The packaged unit has none.
pub(super) fn set_capabilities(are_needed: bool) -> anyhow::Result<()> {
    let path = Path::new(CAPABILITIES);
    if are_needed {
        write(path, CAPABILITIES_TEXT, (0, 0), 0o644)?;
    } else if path.exists() {
        fs::remove_file(path)?;
    } else {
        return Ok(());
    }
    shell("systemctl daemon-reload")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Administrators who add the key manually copy these lines from the manual.
    #[test]
    fn the_manual_has_the_same_lines() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/load-balancers.md");
        let manual = fs::read_to_string(path).expect("the manual");
        let (_, lines) = CAPABILITIES_TEXT
            .split_once("[Service]")
            .expect("a section");
        assert!(manual.contains(lines), "{lines}");
    }
}
