//! Builds a member's profile. Addresses, paths and credentials may differ between hosts, so only
//! their presence is included.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
use std::io::Read as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::Context as _;
use pgha_config::{BackupConfig, Config};
use pgha_core::ClusterState;
use pgha_core::profile::{Profile, RULES};
use pgha_data::Version;
use pgha_data::existing::read_adopted_access;
use pgha_node::postgres::LocalPostgres;
use pgha_notify_targets::{Channel, Target};

use crate::HealthMonitor;
use crate::sql::inventory::Inventory;

const BACKUP_KEYS: [&str; 4] = [
    "backup.full",
    "backup.differential",
    "backup.incremental",
    "backup.keep",
];
/// For a larger file, only this prefix and the size are compared.
const CONTENT_BYTES_MAX: u64 = 256 << 10;

/// The information queried from the running PostgreSQL.
#[derive(Clone, Default)]
pub(super) struct ServerInfo {
    pub(super) version: Option<Version>,
    pub(super) parameters: BTreeMap<String, String>,
    pub(super) inventory: Inventory,
}

pub(super) async fn read(monitor: &HealthMonitor, server: ServerInfo) -> anyhow::Result<Profile> {
    let mut profile = Profile {
        pgha: env!("CARGO_PKG_VERSION").to_owned(),
        postgres: server.version.map(|it| (it.major, it.minor)),
        items: server.parameters,
        ..Profile::default()
    };
    profile.items.insert(
        "notify_file".to_owned(),
        notifications(&monitor.notify_targets.borrow()),
    );
    let (Some(local), Some(joined)) = (monitor.node.server.clone(), monitor.node.joined()) else {
        return Ok(profile);
    };
    let settings = settings(&monitor.node.config).into_iter();
    profile
        .items
        .extend(settings.map(|(key, value)| (key.to_owned(), value)));
    let view = joined.raft.state().borrow().clone();
    // A hung disk blocks only this thread.
    let with_files = tokio::task::spawn_blocking(move || {
        add_files(&mut profile, &local.layout.data_dir, &server.inventory)?;
        // Until its PostgreSQL has served, a new member may have neither the settings nor the data.
        if profile.postgres.is_some() {
            add_certificate(&mut profile, &local, &view.state);
            add_rules(&mut profile, &local);
        }
        Ok(profile)
    });
    with_files.await?
}

fn presence(is_present: bool) -> String {
    if is_present { "set" } else { "" }.to_owned()
}

/// A checksum that is too short to help guess a secret.
fn checksum(value: impl Hash) -> String {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
    format!("(checksum {:04x})", hash >> 48)
}

fn settings(config: &Config) -> Vec<(&'static str, String)> {
    let all = config.effective.get();
    let effective = |key| {
        let found = all.iter().find(|it| it.key == key);
        (key, found.map(|it| it.value.clone()).unwrap_or_default())
    };
    let (pooler, postgres) = (config.pooler.as_ref(), &config.postgres);
    let present = [
        (
            "pooler.listen",
            pooler.is_some_and(|it| it.read_write.is_some()),
        ),
        (
            "pooler.read_only",
            pooler.is_some_and(|it| it.read_only.is_some()),
        ),
        ("postgres.hba", !postgres.hba.get().is_empty()),
        (
            "scripts.on_role_change",
            !config.scripts.get().on_role_change.0.is_empty(),
        ),
        ("virtual_ip", config.virtual_ip.primary.is_some()),
    ];
    let mut all = Vec::from(present.map(|(key, is_present)| (key, presence(is_present))));
    all.push(effective("backup.repository"));
    if let Some(backup) = &config.backup {
        all.extend(BACKUP_KEYS.map(effective));
        all.push(("backup repository options", repository_options(backup)));
    }
    if let Some(pooler) = pooler {
        all.extend([
            effective("pooler.mode"),
            ("pooler.size", pooler.size.to_string()),
            ("pooler.clients", pooler.clients.to_string()),
            ("pooler.parameters", checksum(&pooler.parameters)),
        ]);
    }
    all
}

fn repository_options(backup: &BackupConfig) -> String {
    let options = backup.options.iter().chain(&backup.credentials);
    let options = options
        .filter(|(name, _)| name.starts_with("repo"))
        .map(|(name, value)| {
            let is_own = ["-key", "-token", "-role", "-file"]
                .iter()
                .any(|part| name.contains(part));
            (name, (!is_own).then_some(value))
        });
    let options: BTreeMap<_, _> = options.collect();
    match options.is_empty() {
        true => String::new(),
        false => checksum(options),
    }
}

fn notifications(targets: &[Target]) -> String {
    let each = targets.iter().map(|target| {
        let recipient = match &target.channel {
            Channel::Mail(mail) => format!("{:?}", mail.to),
            Channel::Hook(hook) => format!("{} {:?}", hook.url, hook.form),
            Channel::Script(_) => String::new(),
        };
        let events: BTreeSet<_> = target.events.iter().map(|it| format!("{it:?}")).collect();
        format!("{} {}", target.name, checksum((recipient, events)))
    });
    Vec::from_iter(each.collect::<BTreeSet<_>>()).join(", ")
}

fn add_files(profile: &mut Profile, data_dir: &Path, inventory: &Inventory) -> anyhow::Result<()> {
    // PostgreSQL cannot use an unreadable file either. Any other error says nothing about it.
    let open = |path: &Path| {
        let path = data_dir.join(path);
        // Opening a FIFO would block.
        let opened = path
            .metadata()
            .and_then(|it| it.is_file().then(|| File::open(&path)).transpose());
        match opened {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
                Ok(None)
            }
            opened => opened.with_context(|| format!("could not open {}", path.display())),
        }
    };
    for (name, paths) in &inventory.installed {
        let found = paths
            .iter()
            .find_map(|path| open(path).transpose())
            .transpose()?;
        profile
            .items
            .insert(name.clone(), presence(found.is_some()));
    }
    if inventory.installed.contains_key("library pg_cron") {
        // Its jobs log in from whichever host is primary.
        let passwords = open(&std::env::home_dir().unwrap_or_default().join(".pgpass"))?;
        let name = "~/.pgpass for pg_cron".to_owned();
        profile.items.insert(name, presence(passwords.is_some()));
    }
    for (name, path) in &inventory.contents {
        let mut content = String::new();
        if let Some(file) = open(path)? {
            let (size, mut start) = (file.metadata()?.len(), Vec::new());
            file.take(CONTENT_BYTES_MAX).read_to_end(&mut start)?;
            content = checksum((size, start));
        }
        profile.items.insert(name.clone(), content);
    }
    Ok(())
}

/// The authentication rules that each member stores for itself. Those of its configuration that allow
/// clients may name its own addresses.
fn add_rules(profile: &mut Profile, local: &LocalPostgres) {
    let Ok(kept) = read_adopted_access(&local.layout.data_dir) else {
        return;
    };
    let postgres = &local.config.postgres;
    let mut rejects = [postgres.hba.get(), postgres.server_hba.get()].concat();
    rejects.retain(|line| line.split_whitespace().any(|field| field == "reject"));
    let lines = [kept.rules, kept.ident, rejects].concat();
    let words = Vec::from_iter(lines.iter().flat_map(|line| line.split_whitespace()));
    profile.items.insert(RULES.to_owned(), checksum(words));
}

fn add_certificate(profile: &mut Profile, local: &LocalPostgres, state: &ClusterState) {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let file = local.user_certificate(&local.explicit_parameters(state));
    let found = file.and_then(|file| pgha_tls::issuer_and_names(&file, now));
    let found = found.map(|(issuer, names)| (format!("signed by {issuer}"), names));
    let (issuer, names) = found.unwrap_or_default();
    profile
        .items
        .insert("a valid certificate in ssl_cert_file".to_owned(), issuer);
    profile.certificate_names.extend(names);
}
