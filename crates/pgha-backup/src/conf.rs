//! The pgBackRest configuration that follows from the member's.

use std::path::{Path, PathBuf};

use pgha_config::{BackupConfig, Config};
use pgha_pgbackrest::{Conf, Server, read_file};
use pgha_postgres::session::SIDECAR_ROLE;
use pgha_runtime::environment::own_binary;

use crate::Backups;

/// The socket through which pgBackRest reaches other members.
pub(crate) fn remote_socket(config: &Config) -> PathBuf {
    config.run_dir().join("backup")
}

/// The pgBackRest configuration for this member.
pub(crate) fn conf(config: &Config, own: &BackupConfig) -> Conf {
    let quoted = |path: &Path| format!("'{}'", path.display().to_string().replace('\'', r"'\''"));
    let (program, socket) = (quoted(&own_binary()), quoted(&remote_socket(config)));
    let server = || Server {
        data_dir: config.postgres.real_data_dir(),
        port: config.postgres.listen.port(),
        socket_dir: config.postgres.socket_dir.clone(),
        user: SIDECAR_ROLE.to_owned(),
    };
    Conf {
        directory: own.directory.clone(),
        stanza: config.cluster.clone(),
        member: config.name.to_string(),
        repository: own.repository.clone(),
        retention: own.retention.get(),
        options: own.options.clone(),
        credentials: own.credentials.clone(),
        server: (!config.witness).then(server),
        remote: format!("{program} backup-remote {socket}"),
    }
}

/// Reloads the credentials file, which operators may change while pgha runs.
pub(crate) fn reload_credentials(config: &Config, backups: &Backups) {
    let own = &backups.config;
    let Some(file) = &own.credentials_file else {
        return;
    };
    let credentials = match read_file(file) {
        Ok(credentials) => credentials,
        Err(why) => {
            return tracing::warn!(
                why,
                "could not reload the backup repository credentials; keeping the current ones"
            );
        }
    };
    if backups.state().credentials == credentials {
        return;
    }
    let conf = Conf {
        credentials: credentials.clone(),
        ..conf(config, own)
    };
    match conf.write() {
        Ok(()) => {
            tracing::info!("reloaded the backup repository credentials");
            backups.state().credentials = credentials;
        }
        Err(error) => {
            tracing::warn!(%error, "could not write the new backup repository credentials");
        }
    }
}
