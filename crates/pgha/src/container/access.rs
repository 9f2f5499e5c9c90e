//! Parameters that limit who can connect, and that pgha owns. Each is honoured or refused: ignoring
//! one would admit more clients.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, ensure};
use pgha_data::existing::{
    HOST_FILE, HostSettings, find_config_file, list_items as items, migrate_initial_rules,
    read_access, read_conf,
};

use super::variables::{MemberDir, Variables};

const LISTEN: &str = "listen_addresses";
const PERMISSIONS: &str = "unix_socket_permissions";
const SOCKETS: &str = "unix_socket_directories";
const IDENT: &str = "ident_file";
pub(super) const PARAMETERS: [&str; 4] = [LISTEN, PERMISSIONS, SOCKETS, IDENT];

/// Returns the limits in the `postgresql.conf` of a data directory.
pub(super) fn read_limits(data: &Path) -> BTreeMap<String, String> {
    // The sidecar reports a file that cannot be read.
    let settings = find_config_file(data).and_then(|file| read_conf(&file).ok());
    let settings = settings.into_iter().flatten();
    let limits = settings.filter(|setting| [LISTEN, PERMISSIONS].contains(&setting.name.as_str()));
    limits
        .map(|setting| (setting.name, setting.value))
        .collect()
}

/// Stores the authentication rules of a member that an earlier release created.
pub(super) fn migrate(variables: &Variables, data: &Path) -> anyhow::Result<()> {
    let method = variables
        .get("PGHA_PG_CLIENT_AUTH")
        .or_else(|| variables.get("POSTGRES_HOST_AUTH_METHOD"));
    // The container applies the limits in `postgresql.conf` itself, together with its arguments.
    if data.join("PG_VERSION").exists() && !data.join(HOST_FILE).exists() {
        HostSettings::detach(data)?;
    }
    // The sidecar refuses an unknown method, and adopts data without its mark.
    if let Ok(method) = method.unwrap_or("scram-sha-256").parse()
        && data.join("pgha.cluster").exists()
    {
        let args = variables.get("POSTGRES_INITDB_ARGS").unwrap_or_default();
        let wants_peer = args.contains("peer") || args.contains("ident");
        migrate_initial_rules(data, method, wants_peer)?;
    }
    Ok(())
}

/// Sets the variables of pgha that have the effect of these parameters.
pub(super) fn apply(
    parameters: &BTreeMap<String, String>,
    variables: &mut Variables,
    member_dir: &MemberDir,
    port: u16,
) -> anyhow::Result<()> {
    if let Some(addresses) = parameters.get(LISTEN)
        && variables.get("PGHA_PROXY_RW").is_none()
        && !items(addresses).any(|address| ["*", "0.0.0.0", "::"].contains(&address))
    {
        let is_loopback = |address: &str| {
            address == "localhost" || address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        ensure!(
            variables.is_standalone() && items(addresses).all(is_loopback),
            "pgha: {LISTEN}={addresses:?} is not supported: set PGHA_PROXY_RW=ADDRESS:{port}, or pass -c {LISTEN}='*'"
        );
        variables.set_defaults([("PGHA_PROXY_RW", format!("127.0.0.1:{port}"))]);
    }
    if let Some(mode) = parameters.get(PERMISSIONS) {
        let radix = if mode.starts_with('0') { 8 } else { 10 };
        ensure!(
            u32::from_str_radix(mode, radix).is_ok_and(|mode| mode & 0o222 == 0o222),
            "pgha: {PERMISSIONS}={mode:?} is not supported: restrict the socket with `local` lines in pg_hba.conf or with the \
             mode of its directory, and pass -c {PERMISSIONS}=0777"
        );
    }
    if let Some(directories) = parameters.get(SOCKETS)
        && !items(directories).any(|directory| Path::new(directory) == variables.sockets())
    {
        // The sidecar needs a socket. Only its own account can enter the member's directory.
        let private = || member_dir.directory.display().to_string();
        let directory = items(directories)
            .next()
            .map_or_else(private, str::to_owned);
        variables.set_defaults([("PGHA_PG_SOCKET_DIR", directory)]);
    }
    if let Some(file) = parameters
        .get(IDENT)
        .filter(|file| Path::new(file).exists())
    {
        ensure!(
            read_access(Path::new(file))
                .context("pgha: ident_file")?
                .is_empty(),
            "pgha: {IDENT}={file:?} is not supported: remove it, and add each line with `pgha-ctl settings set \
             postgres.ident.NAME=LINE`"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_on_access_is_honoured_or_refused() {
        let maps = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(maps.path(), "staff root app\n").expect("written");
        for (name, value, expected) in [
            (LISTEN, "'*'", Some("")),
            (LISTEN, "localhost, ::1", Some("127.0.0.1:5432")),
            (LISTEN, "", Some("127.0.0.1:5432")),
            (LISTEN, "192.0.2.1", None),
            (PERMISSIONS, "0777", Some("")),
            (PERMISSIONS, "0770", None),
            (SOCKETS, "/tmp, /var/run/postgresql/", Some("")),
            (SOCKETS, "/sockets", Some("/sockets")),
            (SOCKETS, "", Some("/data/member-1")),
            (IDENT, "/dev/null", Some("")),
            (IDENT, maps.path().to_str().expect("text"), None),
        ] {
            let member_dir = MemberDir {
                directory: "/data/member-1".into(),
                name: None,
            };
            let mut variables = Variables::from(BTreeMap::new());
            let given = BTreeMap::from([(name.to_owned(), value.to_owned())]);
            let applied = apply(&given, &mut variables, &member_dir, 5432);
            let set: String = variables.iter().map(|(_, value)| value.as_str()).collect();
            assert_eq!(
                applied.ok().map(|()| set.as_str()),
                expected,
                "{name}={value}"
            );
        }
    }
}
