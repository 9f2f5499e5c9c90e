//! The certificate that PostgreSQL's own files name, such as that of an adopted server.

use std::fs::File;
use std::path::Path;

use pgha_core::settings::parse_pg_bool;

use super::conf::read_conf;
use super::{ALTERED_FILE, INCLUDE_FILE, ServerCertificate};

impl ServerCertificate {
    /// The certificate with which `postgresql.conf` or `ALTER SYSTEM` turns TLS on.
    pub fn in_files(data_dir: &Path) -> Option<Self> {
        let files = ["postgresql.conf", ALTERED_FILE].map(|name| data_dir.join(name));
        let given = files
            .iter()
            .flat_map(|it| read_conf(it).unwrap_or_default());
        let mut given = Vec::from_iter(given);
        given.retain(|it| {
            !it.file
                .as_ref()
                .is_some_and(|it| it.ends_with(INCLUDE_FILE))
        });
        let value = |name: &str| Some(given.iter().rfind(|it| it.name == name)?.value.as_str());
        parse_pg_bool(value("ssl")?)?.then(|| Self {
            certificate: data_dir.join(value("ssl_cert_file").unwrap_or("server.crt")),
            key: data_dir.join(value("ssl_key_file").unwrap_or("server.key")),
        })
    }

    /// Why this host cannot use the files. A clone has only those in the data directory.
    pub fn read_error(&self) -> Option<String> {
        let error = |file: &Path| Some(format!("{}: {}", file.display(), File::open(file).err()?));
        error(&self.certificate).or_else(|| error(&self.key))
    }
}
