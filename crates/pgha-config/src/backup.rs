//! Backups: where they go, when they are made, and what PostgreSQL needs for that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pgha_core::settings::{format_size, parse_size};
use pgha_data::config::UserParameters;
use pgha_pgbackrest::{
    CronSchedule, Options, Repository, Retention, Schedule, add_option, parse_option, read_file,
};
use pgha_runtime::environment::own_binary;
use pgha_runtime::live::Live;

use crate::error::ConfigError;
use crate::postgres::PARAMETERS;
use crate::resolver::Resolver;
use crate::secret::readable_by_others;

const REPOSITORY: &str = "backup.repository";
const CREDENTIALS: &str = "backup.credentials_file";
const OPTIONS: &str = "backup.options";
const WAL_MAX: &str = "backup.wal_max";
/// Section names that pgBackRest reserves, so no cluster can use them as its stanza.
const RESERVED_STANZAS: [&str; 2] = ["global", "lock"];
/// The archive queue must hold at least a few WAL files.
const WAL_BYTES_MIN: u64 = 64 << 20;
/// Parameters with which a user would set up their own WAL archiving.
pub(crate) const ARCHIVE_PARAMETERS: [&str; 3] =
    ["archive_mode", "archive_command", "archive_library"];

/// The backups of this member's cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    pub repository: Repository,
    pub options: Options,
    pub credentials: Options,
    pub credentials_file: Option<PathBuf>,
    pub schedule: Live<Schedule>,
    pub retention: Live<Retention>,
    /// Whether the user has chosen a retention, with `backup.keep` or with pgBackRest's options.
    pub is_retention_given: Live<bool>,
    /// The schedule of restore tests.
    pub restore_test: Live<CronSchedule>,
    /// Maximum bytes of WAL waiting to be archived.
    pub wal_max: u64,
    /// Whether `wal_max` was set explicitly, in which case a small disk does not lower it.
    pub is_wal_max_given: bool,
    /// Minimum data size, in bytes, for cloning from the repository.
    pub clone_min: u64,
    /// Where pgBackRest's own files are.
    pub directory: PathBuf,
    /// The PostgreSQL parameters that enable archiving.
    pub parameters: UserParameters,
}

pub(crate) fn parse(
    resolver: &mut Resolver,
    cluster: &str,
    data_dir: &Path,
    own: &UserParameters,
) -> Result<Option<BackupConfig>, ConfigError> {
    let repository: Option<Repository> = resolver.optional(REPOSITORY, str::parse)?;
    let (credentials_file, credentials) = credentials(resolver)?;
    let options = options(resolver)?;
    let schedule = Schedule {
        full: resolver.required("backup.full", str::parse)?,
        differential: resolver.required("backup.differential", str::parse)?,
        incremental: resolver.required("backup.incremental", str::parse)?,
    };
    let retention: Retention = resolver.required("backup.keep", str::parse)?;
    let restore_test: CronSchedule = resolver.required("backup.proof", str::parse)?;
    let wal_max = size(resolver, WAL_MAX, WAL_BYTES_MIN)?;
    let clone_min = size(resolver, "backup.clone_min", 0)?;
    let Some(repository) = repository else {
        return Ok(None);
    };
    let refused = |what: String| Err(resolver.refusal(REPOSITORY, what));
    if RESERVED_STANZAS.contains(&cluster) {
        return refused(format!(
            "pgBackRest cannot back up a cluster named {cluster}: choose a different cluster name"
        ));
    }
    if let Some((name, _)) = own
        .iter()
        .find(|(name, _)| ARCHIVE_PARAMETERS.contains(name))
    {
        let key = PARAMETERS;
        return refused(format!(
            "pgha archives WAL to this repository: remove {name} from {key}"
        ));
    }
    let directory = data_dir.join("pgbackrest");
    let parameters = archive_parameters(&directory, cluster, wal_max);
    let parameters = UserParameters::from_member_config(&parameters);
    let mut names = options.keys().chain(credentials.keys());
    let is_retention_given =
        resolver.is_given("backup.keep") || names.any(|it| it.ends_with("repo1-retention-full"));
    Ok(Some(BackupConfig {
        repository,
        options,
        credentials,
        credentials_file,
        schedule: schedule.into(),
        retention: retention.into(),
        is_retention_given: is_retention_given.into(),
        restore_test: restore_test.into(),
        wal_max,
        is_wal_max_given: resolver.is_given(WAL_MAX),
        clone_min,
        directory,
        parameters: parameters.map_err(|error| resolver.refusal(REPOSITORY, error.to_string()))?,
    }))
}

/// The parameters for WAL archiving. pgBackRest requires its name in `archive_command`; the
/// directory path provides it.
fn archive_parameters(directory: &Path, cluster: &str, wal_max: u64) -> BTreeMap<String, String> {
    let quoted = |path: &Path| {
        let text = path.display().to_string().replace('\'', r"'\''");
        // PostgreSQL treats a single % as a placeholder.
        format!("'{}'", text.replace('%', "%%"))
    };
    let command = format!(
        "exec {} archive-wal --stanza '{cluster}' --wal-max {wal_max} {} %p",
        quoted(&own_binary()),
        quoted(directory)
    );
    // Replicas archive too, and keep WAL until the repository has it: a new primary may have to
    // send it.
    let each = [
        ("archive_mode", "always".to_owned()),
        ("archive_command", command),
    ];
    each.map(|(name, value)| (name.to_owned(), value)).into()
}

fn credentials(resolver: &mut Resolver) -> Result<(Option<PathBuf>, Options), ConfigError> {
    let Some(path) = resolver.optional_path(CREDENTIALS)? else {
        return Ok((None, Options::new()));
    };
    if readable_by_others(&path) {
        let shown = path.display();
        let what = format!("file is world-readable: run `chmod 600 {shown}`");
        return Err(resolver.refusal(CREDENTIALS, what));
    }
    let credentials = read_file(&path).map_err(|why| resolver.refusal(CREDENTIALS, why))?;
    Ok((Some(path), credentials))
}

fn options(resolver: &mut Resolver) -> Result<Options, ConfigError> {
    let mut options = Options::new();
    for item in resolver.items(OPTIONS) {
        let (name, value) = parse_option(item).map_err(|why| resolver.refusal(OPTIONS, why))?;
        if is_secret(&name) {
            // The value must not appear in the error or in any report.
            let what =
                format!("{name} is a secret: move it to the file specified by {CREDENTIALS}");
            return Err(ConfigError::refused(OPTIONS, what));
        }
        add_option(&mut options, name, value);
    }
    resolver.record(OPTIONS, resolver.items(OPTIONS).join(";"));
    Ok(options)
}

fn is_secret(name: &str) -> bool {
    ["key", "pass", "token", "-secret"]
        .iter()
        .any(|end| name.ends_with(end))
}

fn size(resolver: &mut Resolver, key: &'static str, least: u64) -> Result<u64, ConfigError> {
    let shown = resolver.required(key, |text| {
        let bytes = parse_size(text).filter(|bytes| *bytes >= least);
        let least = format_size(least);
        let expected = || format!("expected a size of at least {least}, such as 16GiB");
        bytes.map(format_size).ok_or_else(expected)
    })?;
    Ok(parse_size(&shown).unwrap_or(least))
}
