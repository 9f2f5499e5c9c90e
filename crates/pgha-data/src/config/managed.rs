//! `pgha.conf`: the settings that pgha changes while PostgreSQL runs, and the users' settings.

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use pgha_board::MANUAL_START_FILE;
use pgha_core::decide::slot_name;
use pgha_core::settings::parse_pg_bool;
use pgha_core::state::REPLICATION_LIMIT_MIN;
use pgha_core::sync::{Method, SyncSet};
use pgha_core::{MemberName, TimelineId};

use super::conninfo::{Conninfo, replication_options};
use super::include::{INCLUDE_FILE, ensure_include_last};
use super::parameters::{UserParameters, is_owned};
use super::quote::{QuoteError, quote_setting};
use crate::Version;
use crate::files::{At as _, FileError, write_atomically};

/// A parameter without meaning to PostgreSQL. It shows which version of the file a process has
/// loaded.
pub(crate) const REVISION: &str = "pgha.revision";
/// See [`ManagedSettings::cluster_settings`].
pub(crate) const CLUSTER_SETTINGS: &str = "pgha.settings";

/// A custom parameter that lists the sizes in the file that were tuned for this host and suit no
/// other.
pub(crate) const AUTO_TUNED: &str = "pgha.fitted";

/// The server that a standby streams from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// Name or address.
    pub host: String,
    /// Port.
    pub port: u16,
    /// The major version of both the upstream and the standby.
    pub major: u32,
    /// The replication role.
    pub user: String,
    /// The database to connect to. Only the logical slot synchronisation worker needs it
    /// (PostgreSQL 17).
    pub database: String,
    /// The name of this standby at the upstream: `synchronous_standby_names` lists it.
    pub application_name: String,
    /// The slot that the standby reads, `pgha_t<timeline>_<member>`.
    pub slot: Option<String>,
    /// File with the password, outside the data directory.
    pub passfile: PathBuf,
    /// Whether streaming requires TLS; `None` uses the cluster-wide value.
    pub require_tls: Option<bool>,
}

/// The content of `pgha.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagedSettings {
    /// What the standby streams from; without one there is no WAL receiver.
    pub upstream: Option<Upstream>,
    /// `recovery_target_timeline`, read only at startup. With `None`, recovery follows the upstream
    /// to any timeline. A candidate could then be promoted with a history whose positions decrease:
    /// it may have a timeline's history file without the WAL up to its fork.
    pub pinned_timeline: Option<TimelineId>,
    /// `synchronous_standby_names` (manual, 20.6.2 "Primary Server").
    pub synchronous_standby_names: String,
    /// The members in that list. Consumers of failover slots get a change only once all of them
    /// have it.
    pub synchronous_members: Vec<MemberName>,
    /// The version of the PostgreSQL that reads the file.
    pub version: Option<Version>,
    /// The standby's replay delay, in milliseconds.
    pub apply_delay_ms: u64,
    /// The most WAL that a slot retains, in bytes. 0 is unlimited; `None` is the default of release
    /// 0.1.0.
    pub max_slot_wal: Option<u64>,
    /// WAL limits derived from the free disk space.
    pub wal_bounds: WalBounds,
    /// The TLS certificate, unless user parameters or PostgreSQL's own files configure TLS.
    pub certificate: Option<ServerCertificate>,
    /// Connections between members and this PostgreSQL require TLS in both directions.
    pub require_tls: bool,
    /// The primary's timeline, once Raft has committed that it is open. Until then the next primary
    /// may have commits that this one lacks, so `pgha_commits.status` reports none as rolled back.
    pub opened_timeline: Option<TimelineId>,
    /// Whether PostgreSQL can sync whole file systems after a crash (version 14 and later). Syncing
    /// 120,000 files one by one takes 30 s.
    pub supports_syncfs: bool,
    /// The users' parameters.
    pub parameters: UserParameters,
    /// The names of the parameters that pgha has tuned for this host.
    pub auto_tuned: Vec<String>,
    /// [`pgha_core::Settings::published`] as JSON. It goes wherever the data goes.
    pub cluster_settings: String,
}

/// WAL limits in bytes that replace the defaults if the disk has too little free space for those.
/// User parameters take precedence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalBounds {
    /// `max_wal_size`.
    pub max_wal_size: Option<u64>,
    /// `wal_keep_size`.
    pub wal_keep_size: Option<u64>,
    /// `max_slot_wal_keep_size`.
    pub max_slot_wal_keep_size: Option<u64>,
}

impl WalBounds {
    fn settings(self) -> Vec<(&'static str, String)> {
        let all = [
            ("max_wal_size", self.max_wal_size),
            ("wal_keep_size", self.wal_keep_size),
            ("max_slot_wal_keep_size", self.max_slot_wal_keep_size),
        ];
        let given = |(name, bytes): (_, Option<u64>)| Some((name, format!("{}MB", bytes? >> 20)));
        all.into_iter().filter_map(given).collect()
    }
}

/// The server's certificate and key, as PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCertificate {
    /// The certificate.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

/// `wal_sender_timeout` for members.
const WAL_SENDER_TIMEOUT: &str = "5s";

const SYNCFS: (&str, &str) = ("recovery_init_sync_method", "syncfs");

const STANDBY_SLOTS: &str = "synchronized_standby_slots";

/// Whether `synchronized_standby_slots` exists and may name a missing slot. In earlier minor
/// versions such a name makes parallel queries fail.
const fn can_hold_back_consumers(version: Version) -> bool {
    matches!(
        (version.major, version.minor),
        (17, 7..) | (18, 1..) | (19.., _)
    )
}

/// Defaults that users may override.
pub(super) const DEFAULTS: [(&str, &str); 11] = [
    // A commit in the memory of a crashed PostgreSQL is worth little: detect a dead peer within
    // seconds.
    ("wal_receiver_timeout", "5s"),
    ("wal_receiver_status_interval", "1s"),
    // The fallback if the standby misses a change of its upstream; the default of 5 s would be
    // longer than a failover.
    ("wal_retrieve_retry_interval", "100ms"),
    // Direct sessions outlast a network outage of 20 s.
    ("tcp_keepalives_idle", "5"),
    ("tcp_keepalives_interval", "1"),
    ("tcp_keepalives_count", "30"),
    // The slot of a member that has left must not fill the disk of the primary.
    ("max_slot_wal_keep_size", "16GB"),
    ("wal_keep_size", "128MB"),
    ("hot_standby_feedback", "off"),
    ("superuser_reserved_connections", "5"),
    ("password_encryption", "scram-sha-256"),
];

impl ManagedSettings {
    /// Makes commits and logical consumers wait for the standbys of `set`.
    pub fn set_synchronous(&mut self, set: &SyncSet<MemberName>) {
        self.synchronous_standby_names = standby_names(set);
        self.synchronous_members = match set.count() {
            0 => Vec::new(),
            _ => set.names().to_vec(),
        };
    }

    /// `synchronized_standby_slots`: the synchronous members' slots and the user's. Until the
    /// primary has opened, the names are those of timeline 0. No such slot exists, so consumers
    /// wait.
    fn standby_slots(&self) -> Option<String> {
        if !self.version.is_some_and(can_hold_back_consumers) || self.synchronous_members.is_empty()
        {
            return None;
        }
        let timeline = self.opened_timeline.unwrap_or_default();
        let members = self
            .synchronous_members
            .iter()
            .map(|member| slot_name(timeline, member));
        let given = self
            .parameters
            .get(STANDBY_SLOTS)
            .filter(|slots| !slots.trim().is_empty());
        let slots: Vec<_> = members.chain(given.map(str::to_owned)).collect();
        Some(slots.join(","))
    }

    /// The file's text. Later lines win, so users override the defaults, and pgha overrides users.
    pub fn render(&self, revision: &str) -> Result<String, QuoteError> {
        let upstream = self.upstream.as_ref();
        let conninfo = upstream.map(|upstream| self.conninfo(upstream));
        let conninfo = conninfo.transpose()?.unwrap_or_default();
        let slot = upstream.and_then(|upstream| upstream.slot.as_deref());
        let timeline = self.pinned_timeline.map(|timeline| timeline.to_string());
        let opened = self.opened_timeline.unwrap_or_default().to_string();
        let delay = self.apply_delay_ms.to_string();
        let slot_wal = self.max_slot_wal.map(|bytes| match bytes {
            0 => "-1".to_owned(),
            _ => format!("{}MB", bytes.div_ceil(1 << 20)),
        });
        let slot_wal = slot_wal
            .as_deref()
            .map(|size| ("max_slot_wal_keep_size", size));
        let bounds = self.wal_bounds.settings();
        let auto_tuned = self.auto_tuned.join(" ");
        let standby_slots = self.standby_slots();
        // A probe compares this with the list in force. The prefix tells it from a removed line.
        let standbys = format!("={}", self.synchronous_standby_names);
        let owned = [
            ("primary_conninfo", conninfo.as_str()),
            ("primary_slot_name", slot.unwrap_or_default()),
            (
                "recovery_target_timeline",
                timeline.as_deref().unwrap_or("latest"),
            ),
            ("recovery_min_apply_delay", delay.as_str()),
            ("restore_command", ""),
            ("archive_cleanup_command", ""),
            ("recovery_end_command", ""),
            (
                "synchronous_standby_names",
                self.synchronous_standby_names.as_str(),
            ),
            ("pgha.standbys", standbys.as_str()),
            ("pgha.opened", opened.as_str()),
            (AUTO_TUNED, auto_tuned.as_str()),
            (CLUSTER_SETTINGS, self.cluster_settings.as_str()),
            (REVISION, revision),
        ];
        let tls = self.tls();
        let tls = |owned| {
            let tls = tls.iter().filter(move |_| self.require_tls == owned);
            tls.map(|(name, value)| (*name, value.as_ref()))
        };
        let mut text = String::from("# Written by pgha and replaced at every change.\n");
        for (name, value) in DEFAULTS
            .into_iter()
            .chain(self.supports_syncfs.then_some(SYNCFS))
            .chain(slot_wal)
            .chain(bounds.iter().map(|(name, size)| (*name, size.as_str())))
            .chain(tls(false))
            .chain(self.parameters.iter())
            .chain(tls(true))
            .chain(standby_slots.as_deref().map(|slots| (STANDBY_SLOTS, slots)))
            .chain(owned)
        {
            text.push_str(&format!("{name} = {}\n", quote_setting(value)?));
        }
        text.push_str(&format!("include_if_exists '{MANUAL_START_FILE}'\n"));
        Ok(text)
    }

    /// Builds `primary_conninfo`, which refers to the password file. It sets the timeout after
    /// which the primary disconnects a silent member. Logical consumers and backups, which may be
    /// slow, keep PostgreSQL's own timeout.
    fn conninfo(&self, upstream: &Upstream) -> Result<Conninfo, QuoteError> {
        let timeout = self.parameters.get("wal_sender_timeout");
        let timeout = timeout.unwrap_or(WAL_SENDER_TIMEOUT);
        Conninfo::new()
            .with("host", &upstream.host)?
            .with("port", &upstream.port.to_string())?
            .with("user", &upstream.user)?
            .with("dbname", &upstream.database)?
            .with("application_name", &upstream.application_name)?
            .with("passfile", &upstream.passfile.to_string_lossy())?
            .with("options", &replication_options(upstream.major, timeout))?
            .with_tls(upstream.require_tls.unwrap_or(self.require_tls))?
            .with_short_timeouts()
    }

    /// The settings that enable TLS. Users who turned it on or named a certificate have their own. If
    /// they turned it off or named only a key, that is respected unless the members require TLS.
    fn tls(&self) -> Vec<(&'static str, Cow<'_, str>)> {
        let Some(files) = &self.certificate else {
            return Vec::new();
        };
        if self.parameters.certificate_without_ssl().is_some() {
            return vec![("ssl", "on".into())];
        }
        let given = |name| self.parameters.get(name);
        let is_on = given("ssl").and_then(parse_pg_bool) == Some(true);
        let has_ssl_setting = ["ssl", "ssl_cert_file", "ssl_key_file"].into_iter();
        let has_ssl_setting = has_ssl_setting.filter_map(given).next().is_some();
        if is_on || has_ssl_setting && !self.require_tls {
            return Vec::new();
        }
        vec![
            ("ssl", "on".into()),
            ("ssl_cert_file", files.certificate.to_string_lossy()),
            ("ssl_key_file", files.key.to_string_lossy()),
        ]
    }

    /// Writes the file durably, and has PostgreSQL read it last. It takes effect at the next start
    /// or reload. Call it before each start: `pg_basebackup` and `pg_rewind` bring another member's
    /// files. A directory whose `postgresql.conf` lies elsewhere (Debian's own clusters) gets a
    /// file of its own. Returns the revision, by which a process shows that it has loaded this
    /// file.
    pub fn write(&self, data_dir: &Path) -> Result<String, FileError> {
        let revision = format!("{:016x}", rand::random::<u64>());
        let path = data_dir.join(INCLUDE_FILE);
        crate::files::blocking_io(|| {
            let mut settings = Cow::Borrowed(self);
            let own = || ServerCertificate::in_files(data_dir);
            if self.certificate.is_some()
                && self.parameters.get("ssl").is_none()
                && own().is_some_and(|it| it.read_error().is_none())
            {
                settings.to_mut().certificate = None;
            }
            let text = settings.render(&revision).at("write", &path)?;
            write_atomically(&path, text.as_bytes())?;
            super::auto_conf::strip_owned(data_dir)?;
            ensure_include_last(data_dir)?;
            Ok(revision)
        })
    }
}

/// Who controls a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingOwnership {
    /// pgha, regardless of configuration files.
    Owned,
    /// pgha sets this default value; the cluster settings can override it.
    Tuned(String),
    /// The files in the data directory; the cluster settings can override them.
    Unmanaged,
}

/// Returns who controls a setting. `name` must be in lower case.
pub fn setting_ownership(name: &str) -> SettingOwnership {
    let limits = ["max_wal_senders", "max_replication_slots"];
    let own = DEFAULTS
        .iter()
        .chain([&SYNCFS])
        .find(|(known, _)| *known == name);
    match own {
        Some((_, value)) => SettingOwnership::Tuned((*value).to_owned()),
        None if name == "wal_level" => SettingOwnership::Tuned("replica".to_owned()),
        None if limits.contains(&name) => {
            SettingOwnership::Tuned(REPLICATION_LIMIT_MIN.to_string())
        }
        None if name == "cluster_name" || is_owned(name) => SettingOwnership::Owned,
        None => SettingOwnership::Unmanaged,
    }
}

/// A `synchronous_standby_names` value that matches no standby. Standbys run with it, so that after
/// a promotion commits wait until the real list is set.
pub const NO_STANDBY: &str = "FIRST 1 (\"no standby yet\")";

/// Formats `synchronous_standby_names` for a set; empty if commits do not wait.
pub fn standby_names(set: &SyncSet<MemberName>) -> String {
    if set.confirmations() == 0 {
        return String::new();
    }
    let method = match set.method() {
        Method::Quorum => "ANY",
        Method::Priority => "FIRST",
    };
    let quoted = |name: &MemberName| format!("\"{}\"", name.as_str().replace('"', "\"\""));
    let names = set.receiver().into_iter().chain(set.names()).map(quoted);
    let names: Vec<String> = names.collect();
    format!("{method} {} ({})", set.confirmations(), names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value that is in force: that of the last line.
    fn value(settings: &ManagedSettings, name: &str) -> String {
        let prefix = format!("{name} = ");
        let text = settings.render("r").unwrap();
        let mut lines = text.lines().rev();
        let value = lines.find_map(|line| line.strip_prefix(&prefix));
        value.unwrap_or_default().to_owned()
    }

    #[test]
    fn users_override_defaults_and_pgha_overrides_users() {
        let settings = ManagedSettings {
            parameters: UserParameters::from_pairs(&[("wal_sender_timeout", "60s")]),
            ..ManagedSettings::default()
        };
        for (name, expected) in [
            ("wal_sender_timeout", "'60s'"),
            ("primary_conninfo", "''"),
            ("recovery_target_timeline", "'latest'"),
        ] {
            assert_eq!(value(&settings, name), expected, "{name}");
        }
    }

    /// An unlimited slot fills the disk; too low a limit forces a re-clone.
    #[test]
    fn user_parameter_overrides_cluster_slot_wal_limit() {
        let kept = |max_slot_wal, own: Option<&str>| {
            let own = own.map(|size| ("max_slot_wal_keep_size", size));
            let settings = ManagedSettings {
                max_slot_wal,
                parameters: UserParameters::from_pairs(own.as_slice()),
                ..ManagedSettings::default()
            };
            value(&settings, "max_slot_wal_keep_size")
        };
        assert_eq!(kept(None, None), "'16GB'");
        assert_eq!(kept(Some(0), None), "'-1'");
        assert_eq!(kept(Some((64 << 20) + 1), None), "'65MB'");
        assert_eq!(kept(Some(1 << 30), Some("5GB")), "'5GB'");
    }

    /// Users keep their own certificate. TLS that a user turned off stays off until the members
    /// need it.
    #[test]
    fn user_certificate_takes_precedence() {
        let render = |require_tls, given: &[(&str, &str)]| {
            let settings = ManagedSettings {
                certificate: Some(ServerCertificate {
                    certificate: "/own.crt".into(),
                    key: "/own.key".into(),
                }),
                require_tls,
                parameters: UserParameters::from_pairs(given),
                ..ManagedSettings::default()
            };
            ["ssl", "ssl_cert_file"].map(|name| value(&settings, name))
        };
        let own = ["'on'", "'/own.crt'"];
        assert_eq!(render(false, &[]), own);
        assert_eq!(render(true, &[]), own);
        for require_tls in [false, true] {
            let theirs = [("ssl", "TRUE"), ("ssl_cert_file", "/x")];
            assert_eq!(render(require_tls, &theirs), ["'TRUE'", "'/x'"]);
            assert_eq!(render(require_tls, &theirs[1..]), ["'on'", "'/x'"]);
        }
        assert_eq!(render(false, &[("ssl", "off")]), ["'off'", ""]);
        assert_eq!(render(true, &[("ssl", "off")]), own);
    }

    #[test]
    fn a_quote_in_a_member_name_stays_inside_both_layers() {
        let settings = ManagedSettings {
            upstream: Some(Upstream {
                host: "10.0.0.1".into(),
                port: 5433,
                major: 15,
                user: "pgha_replication".into(),
                database: "postgres".into(),
                application_name: "n'1".into(),
                slot: Some("pgha_t1_n1".into()),
                passfile: "/conf/file".into(),
                require_tls: None,
            }),
            pinned_timeline: Some(TimelineId(3)),
            ..ManagedSettings::default()
        };
        let conninfo = value(&settings, "primary_conninfo");
        let name = r"application_name=''n\\''1''";
        assert!(conninfo.contains(name), "{conninfo}");
        assert_eq!(value(&settings, "recovery_target_timeline"), "'3'");
    }

    #[test]
    fn classifies_setting_ownership() {
        assert_eq!(setting_ownership("port"), SettingOwnership::Owned);
        assert_eq!(
            setting_ownership("recovery_target_time"),
            SettingOwnership::Owned
        );
        assert_eq!(
            setting_ownership("recovery_prefetch"),
            SettingOwnership::Unmanaged
        );
        assert_eq!(
            setting_ownership("wal_keep_size"),
            SettingOwnership::Tuned("128MB".to_owned())
        );
        assert_eq!(
            setting_ownership("shared_preload_libraries"),
            SettingOwnership::Unmanaged
        );
    }

    #[test]
    fn consumers_wait_for_the_synchronous_members() {
        let set = |count| {
            SyncSet::new(vec!["DB-2".into(), "n3".into()], count, Method::Priority).unwrap()
        };
        let mut settings = ManagedSettings {
            opened_timeline: Some(TimelineId(4)),
            version: Some(Version::from_number(170_006)),
            parameters: UserParameters::from_pairs(&[(STANDBY_SLOTS, "barman")]),
            ..ManagedSettings::default()
        };
        settings.set_synchronous(&set(1));
        assert_eq!(value(&settings, STANDBY_SLOTS), "'barman'");
        settings.version = Some(Version::from_number(170_007));
        assert_eq!(
            value(&settings, STANDBY_SLOTS),
            "'pgha_t4_db_2,pgha_t4_n3,barman'"
        );
        settings.set_synchronous(&set(0));
        assert_eq!(value(&settings, STANDBY_SLOTS), "'barman'");
    }

    #[test]
    fn standby_names_are_quoted() {
        let names = ["db-1.example", "ANY", "a\"b"].map(MemberName::from);
        let set = |count| SyncSet::new(names.to_vec(), count, Method::Priority).expect("valid");
        assert_eq!(standby_names(&set(0)), "");
        let listed = "FIRST 2 (\"db-1.example\", \"ANY\", \"a\"\"b\")";
        assert_eq!(standby_names(&set(2)), listed);
        let received = SyncSet::new(vec!["n2".into()], 1, Method::Quorum)
            .and_then(|set| set.with_receiver("wal".into()));
        let listed = "FIRST 2 (\"wal\", \"n2\")";
        assert_eq!(standby_names(&received.expect("no standby")), listed);
    }
}
