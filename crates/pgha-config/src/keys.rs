//! The one table of keys. File keys, flags, variables, help and the reference in
//! `docs/reference/configuration.md` all come from it.

use std::collections::BTreeMap;

/// What a key holds, and how one text is split into its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// One value.
    Text,
    /// On or off; as a flag its mere presence means on.
    Switch,
    /// `name=host:port` items, separated by commas.
    Peers,
    /// `host:port` items, separated by commas.
    Hosts,
    /// `key=value` items; as a flag given once for each.
    Pairs,
    /// Lines; as a flag given once for each.
    Lines,
    /// One value that is never printed.
    Secret,
}

/// How a key can be set outside the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Given {
    /// By a flag, and by the variable that is named after it.
    Flag(&'static str),
    /// By a variable alone: every user of the host can see a command line.
    Variable(&'static str),
}

/// One key of a sidecar's configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key {
    /// Its place in the file, sections separated by dots.
    pub name: &'static str,
    pub given: Given,
    pub kind: Kind,
    /// Name of the value in help texts.
    pub value: &'static str,
    /// A description of the default.
    pub default: &'static str,
    pub help: &'static str,
}

/// Items of each key in the file, by the key's name.
pub(crate) type FileValues = BTreeMap<&'static str, Vec<String>>;

/// The default of `data_dir`.
pub const DATA_DIR: &str = "/var/lib/pgha";

/// Prefix of every variable.
pub(crate) const VARIABLE_PREFIX: &str = "PGHA_";

impl Key {
    /// The flag without its dashes.
    pub(crate) const fn flag(&self) -> Option<&'static str> {
        match self.given {
            Given::Flag(flag) => Some(flag),
            Given::Variable(_) => None,
        }
    }

    /// The flag derived from the key's name, if it differs from the primary flag.
    pub(crate) fn regular_flag(&self) -> Option<String> {
        let regular = self.name.replace(['.', '_'], "-");
        self.flag().filter(|flag| *flag != regular).map(|_| regular)
    }

    /// The variable: the flag in capitals, `-` turned into `_`, with the prefix.
    pub(crate) fn variable(&self) -> String {
        match self.given {
            Given::Flag(flag) => as_variable(flag),
            Given::Variable(variable) => variable.to_owned(),
        }
    }

    /// The primary variable, and the one derived from the key's name.
    pub(crate) fn variables(&self) -> [String; 2] {
        [self.variable(), as_variable(self.name)]
    }

    /// Whether its value is a number, however it is written.
    pub(crate) fn is_number(&self) -> bool {
        ["N", "MS", "SIZE"].contains(&self.value)
    }

    /// The items of a flag's or variable's text.
    pub(crate) fn split(&self, text: &str) -> Vec<String> {
        let separators: &[char] = match self.kind {
            Kind::Text | Kind::Switch | Kind::Secret => return vec![text.to_owned()],
            Kind::Peers | Kind::Hosts => &[','],
            // A PostgreSQL parameter may hold commas.
            Kind::Pairs => &[';', '\n'],
            Kind::Lines => &['\n'],
        };
        if self.kind == Kind::Pairs && !text.contains(separators) && !text.trim().is_empty() {
            // One pair, whose value may end with a space.
            return vec![text.to_owned()];
        }
        let items = text.split(separators).map(str::trim);
        let items = items.filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }
}

fn as_variable(name: &str) -> String {
    let name = name.to_ascii_uppercase().replace(['-', '.'], "_");
    format!("{VARIABLE_PREFIX}{name}")
}

/// The key of that name.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// The known word that the user probably meant by `wrong`.
pub(crate) fn closest<'a>(wrong: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    const SIMILARITY_MIN: f64 = 0.8;
    known
        .map(|name| (strsim::jaro_winkler(wrong, name), name))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|left, right| left.0.total_cmp(&right.0))
        .map(|(_, name)| name)
}

macro_rules! keys {
    ($($name:literal, $given:expr, $kind:ident, $value:literal, $default:literal, $help:literal;)+) => {
        /// Every key, in the order of the reference.
        pub(crate) const KEYS: &[Key] = &[$(Key {
            name: $name,
            given: $given,
            kind: Kind::$kind,
            value: $value,
            default: $default,
            help: $help,
        }),+];
    };
}

keys! {
    "cluster", Given::Flag("cluster"), Text, "NAME", "main",
        "Cluster name: up to 63 letters, digits, `.`, `_` and `-`";
    "name", Given::Flag("name"), Text, "NAME", "the name last used, else the host name",
        "Member name, unique in the cluster: up to 40 letters, digits, `.`, `_` and `-`";
    "data_dir", Given::Flag("data-dir"), Text, "DIR", "/var/lib/pgha",
        "Directory for the sidecar's Raft store, runtime files and, by default, the PostgreSQL data";
    "listen", Given::Flag("listen"), Text, "IP:PORT", "0.0.0.0:7400",
        "Listen address for other members and `pgha-ctl` (gRPC)";
    "advertise", Given::Flag("advertise"), Text, "HOST:PORT", "own entry in `peers`, else `listen`",
        "Address that others use to reach `listen`; its host also applies to the other ports, unless they specify their own";
    "peers", Given::Flag("peers"), Peers, "NAME=HOST:PORT,...", "none: single-member cluster",
        "All members of a new cluster, including this one, in any order; must be the same on every member";
    "join", Given::Flag("join"), Hosts, "HOST:PORT,...", "none",
        "Members of a running cluster to join; any one is enough";
    "discover", Given::Flag("discover"), Text, "NAME:PORT", "none",
        "DNS name that resolves to the addresses of all members; an alternative to `peers`";
    "expect", Given::Flag("expect"), Text, "N", "3",
        "With `discover`: number of members that bootstrap the cluster; later members join it";
    "witness", Given::Flag("witness"), Switch, "BOOL", "false",
        "Run as a witness, which votes but does not run PostgreSQL";
    "site", Given::Flag("site"), Text, "NAME", "none",
        "Data center or availability zone of this member; sets the tag `site` when it first joins";
    "tags", Given::Flag("tag"), Pairs, "KEY=VALUE", "none",
        "Tag that this member has when it first joins, such as `priority=0`; later, use `pgha-ctl member set`";
    "secret_file", Given::Flag("secret-file"), Text, "FILE", "none: only for a cluster on one host",
        "File containing the cluster secret from `pgha secret new`; must be the same on every member";
    "secret", Given::Variable("PGHA_SECRET"), Secret, "SECRET", "none",
        "Cluster secret, as an alternative to `secret_file`";
    "insecure", Given::Flag("insecure"), Switch, "BOOL", "false",
        "Without a secret, let any host that reaches `listen` control the cluster and read its data";
    "tls.ca_file", Given::Flag("tls-ca-file"), Text, "FILE", "none",
        "Certificate of the CA that signed all member certificates (PEM); used with or instead of the cluster secret";
    "tls.cert_file", Given::Flag("tls-cert-file"), Text, "FILE", "none",
        "This member's certificate, with the member name as a DNS name, and any intermediate certificates up to `tls.ca_file` (PEM)";
    "tls.key_file", Given::Flag("tls-key-file"), Text, "FILE", "none",
        "Private key for `tls.cert_file` (PEM)";
    "http.listen", Given::Flag("http-listen"), Text, "IP:PORT", "0.0.0.0:8008",
        "Listen address for load balancer health checks and metrics";
    "http.tls", Given::Flag("http-tls"), Switch, "BOOL", "false",
        "Require TLS (HTTPS) on the HTTP port";
    "http.cert_file", Given::Flag("http-cert-file"), Text, "FILE", "`tls.cert_file`, else generated",
        "With `http.tls`: the server certificate and any intermediate certificates (PEM)";
    "http.key_file", Given::Flag("http-key-file"), Text, "FILE", "none",
        "Private key for `http.cert_file` (PEM)";
    "http.token_file", Given::Flag("http-token-file"), Text, "FILE", "none: no token required",
        "File containing the token required for all HTTP requests except health checks and `/sessions`";
    "http.postgres_metrics", Given::Flag("http-postgres-metrics"), Switch, "BOOL", "true",
        "Include PostgreSQL statistics in the metrics, under the names that `postgres_exporter` uses";
    "proxy.read_write", Given::Flag("proxy-rw"), Text, "IP:PORT", "0.0.0.0:5432",
        "Listen address of the read-write port, which always routes applications to the primary";
    "proxy.read_only", Given::Flag("proxy-ro"), Text, "IP:PORT", "port of `proxy.read_write` + 2000",
        "Listen address of the read-only port, which balances reads across the replicas; sessions from one client address go to the same replica";
    "proxy.primary", Given::Flag("proxy-primary"), Text, "IP:PORT", "port 8432 if `proxy.read_write` has port 5432, else none",
        "Listen address of the primary port, which refuses connections while another member is primary, so that a driver tries its next host; or `none`";
    "proxy.trusted_proxies", Given::Flag("proxy-trusted-proxies"), Hosts, "IP[/PREFIX],...", "none",
        "Load balancers in front of the ports for applications. Their connections must begin with a PROXY protocol header";
    "pooler.listen", Given::Flag("pooler-listen"), Text, "IP:PORT", "none: no pooler",
        "Listen address for PgBouncer in front of the read-write port, usually port 6432; for applications with many short sessions";
    "pooler.read_only", Given::Flag("pooler-ro"), Text, "IP:PORT", "none",
        "Listen address for PgBouncer in front of the read-only port";
    "pooler.mode", Given::Flag("pooler-mode"), Text, "MODE", "none: required with a pooler",
        "Pool mode, which determines when a server connection returns to the pool: session, transaction or statement";
    "pooler.size", Given::Flag("pooler-size"), Text, "N", "20",
        "Server connections per user and database (1 to 10000)";
    "pooler.clients", Given::Flag("pooler-clients"), Text, "N", "1000",
        "Maximum concurrent client connections to the pooler (1 to 100000)";
    "pooler.parameters", Given::Flag("pooler-parameter"), Pairs, "KEY=VALUE", "none",
        "Additional PgBouncer settings, named as in its manual. Relative paths start at the sidecar's working directory";
    "backup.repository", Given::Flag("backup-repository"), Text, "PLACE", "none: no backups",
        "Repository for backups and archived WAL: a directory, `MEMBER:/DIR`, `s3://BUCKET/PATH`, `azure://CONTAINER/PATH` or `gs://BUCKET/PATH`. Must be the same on every member; see docs/backup.md";
    "backup.credentials_file", Given::Flag("backup-credentials-file"), Text, "FILE", "none",
        "File containing the repository credentials, as pgBackRest options";
    "backup.options", Given::Flag("backup-option"), Pairs, "NAME=VALUE", "none",
        "Additional pgBackRest options, named as in its manual";
    "backup.full", Given::Flag("backup-full"), Text, "TIMES", "0 1 * * 0",
        "Cron schedule for full backups, or none";
    "backup.differential", Given::Flag("backup-differential"), Text, "TIMES", "none",
        "Cron schedule for differential backups (changes since the last full backup)";
    "backup.incremental", Given::Flag("backup-incremental"), Text, "TIMES", "0 1 * * 1-6",
        "Cron schedule for incremental backups (changes since the last backup)";
    "backup.keep", Given::Flag("backup-keep"), Text, "N", "14d",
        "Backup retention: a number of full backups (`4`) or a recovery window (`14d`). The default expires nothing while there are backups from before pgha";
    "backup.proof", Given::Flag("backup-proof"), Text, "TIMES", "0 5 * * 0",
        "Cron schedule for test restores: the latest backup is restored alongside the live data, then the copy is read and deleted";
    "backup.wal_max", Given::Flag("backup-wal-max"), Text, "SIZE", "16GiB",
        "Maximum WAL queued while the repository is unreachable; further WAL is dropped without being archived. The default is lowered on small disks";
    "backup.clone_min", Given::Flag("backup-clone-min"), Text, "SIZE", "10GiB",
        "Minimum data size at which a replica is cloned from the repository instead of from the primary";
    "virtual_ip", Given::Flag("virtual-ip"), Text, "IP/PREFIX", "none",
        "Virtual IP that follows the primary, for applications that support only one address. Must be the same on every data member; see docs/load-balancers.md";
    "virtual_ip_read_only", Given::Flag("virtual-ip-read-only"), Text, "IP/PREFIX", "none",
        "Virtual IP assigned to a replica's host";
    "virtual_ip_interface", Given::Flag("virtual-ip-interface"), Text, "NAME", "the interface with an address in the same subnet",
        "Network interface for both virtual IPs";
    "postgres.listen", Given::Flag("pg-listen"), Text, "IP:PORT", "0.0.0.0:5433",
        "Listen address of PostgreSQL itself, used for replication";
    "postgres.advertise", Given::Flag("pg-advertise"), Text, "HOST:PORT", "host of `advertise`, port of `postgres.listen`",
        "Address that other members use to reach PostgreSQL on this member";
    "postgres.direct", Given::Flag("pg-direct"), Switch, "BOOL", "false",
        "Allow other hosts to connect directly to PostgreSQL's own port";
    "postgres.data_dir", Given::Flag("pg-data-dir"), Text, "DIR", "`data_dir`/postgres",
        "PostgreSQL data directory";
    "postgres.socket_dir", Given::Flag("pg-socket-dir"), Text, "DIR", "`data_dir`/run",
        "Directory of PostgreSQL's Unix socket, on which the sidecar's OS user connects as the superuser";
    "postgres.client_socket_dir", Given::Flag("pg-client-socket-dir"), Text, "DIR", "none; `pgha setup` writes /var/run/postgresql",
        "Directory of a second Unix socket, for clients on this host. An adopted server keeps its own directories instead";
    "postgres.bin_dir", Given::Flag("pg-bin-dir"), Text, "DIR", "auto-detected",
        "Directory containing the PostgreSQL binaries";
    "postgres.superuser", Given::Flag("pg-superuser"), Text, "ROLE", "postgres",
        "Name of the superuser created when the cluster is initialized";
    "postgres.superuser_password", Given::Variable("PGHA_PG_SUPERUSER_PASSWORD"), Secret, "PASSWORD", "random, saved under `data_dir`",
        "Superuser password, set when the cluster is initialized";
    "postgres.superuser_password_file", Given::Flag("pg-superuser-password-file"), Text, "FILE", "none",
        "File containing the superuser password as its only line";
    "postgres.replication_user", Given::Flag("pg-replication-user"), Text, "ROLE", "pgha_replication",
        "Role used for streaming replication";
    "postgres.hba", Given::Flag("pg-hba"), Lines, "LINES", "none",
        "Additional `pg_hba.conf` rules, placed after the generated replication rules";
    "postgres.server_hba", Given::Flag("pg-server-hba"), Lines, "LINES", "none",
        "Complete `pg_hba.conf` rules, as on a server without pgha: clients that match no rule are rejected";
    "postgres.parameters", Given::Flag("pg-parameters"), Pairs, "NAME=VALUE", "none",
        "PostgreSQL parameter for this member; overrides the cluster-wide value";
    "postgres.client_auth", Given::Flag("pg-client-auth"), Text, "METHOD", "scram-sha-256",
        "Authentication method on the proxy ports unless a `pg_hba.conf` rule applies: scram-sha-256, md5 (also accepts legacy MD5 passwords) or trust (anyone can connect as any user)";
    "postgres.local_trust", Given::Flag("pg-local-trust"), Switch, "BOOL", "false",
        "Use trust authentication on the Unix socket unless a rule overrides it, as is usual in containers";
    "initdb.args", Given::Flag("initdb-args"), Text, "ARGS", "none",
        "Additional `initdb` arguments, with shell quoting. `--waldir` applies to clones too";
    "initdb.database", Given::Flag("initdb-database"), Text, "NAME", "none",
        "Database to create in a new cluster";
    "initdb.scripts", Given::Flag("initdb-scripts"), Text, "DIR", "none",
        "Directory of init scripts, run in name order before a new cluster accepts clients: `*.sh`, `*.sql`, `*.sql.gz`, `*.sql.xz` and `*.sql.zst`";
    "initial", Given::Flag("initial"), Pairs, "KEY=VALUE", "none",
        "Initial value of a cluster-wide setting; ignored once the cluster exists";
    "standby.source", Given::Flag("standby-source"), Hosts, "HOST:PORT,...", "none",
        "Form a standby cluster that replicates from these addresses; once the cluster exists, use `pgha-ctl demote-cluster`";
    "standby.user", Given::Flag("standby-user"), Text, "ROLE", "none",
        "Replication role on `standby.source`";
    "standby.password", Given::Variable("PGHA_STANDBY_PASSWORD"), Secret, "PASSWORD", "none",
        "Password of `standby.user`";
    "standby.slots", Given::Flag("standby-slots"), Switch, "BOOL", "false",
        "Use replication slots on `standby.source`";
    "standby.require_tls", Given::Flag("standby-require-tls"), Switch, "BOOL", "false",
        "Connect to `standby.source` only with TLS";
    "scripts.before_stop", Given::Flag("scripts-before-stop"), Text, "FILE", "none",
        "Script to run on the primary before a switchover, while it still accepts writes; not run by `pgha-ctl stop`";
    "scripts.pre_promote", Given::Flag("scripts-pre-promote"), Text, "FILE", "none",
        "Script to run before promoting this member; if it fails, the member is not promoted";
    "scripts.on_role_change", Given::Flag("scripts-on-role-change"), Text, "COMMAND", "none",
        "Command to run after this member starts serving in its first role or changes role (primary or replica)";
    "scripts.on_start", Given::Flag("scripts-on-start"), Text, "COMMAND", "none",
        "Command to run after PostgreSQL on this member starts serving";
    "scripts.on_stop", Given::Flag("scripts-on-stop"), Text, "COMMAND", "none",
        "Command to run after PostgreSQL on this member stops serving";
    "scripts.primary_role", Given::Flag("scripts-primary-role"), Text, "WORD", "primary",
        "Role name passed to `on_start`, `on_stop` and `on_role_change` for a primary; use `master` for scripts written for Patroni before version 4";
    "scripts.max_ms", Given::Flag("scripts-max-ms"), Text, "MS", "10000",
        "Timeout for each script (100 to 25000)";
    "scripts.callback_max_ms", Given::Flag("scripts-callback-max-ms"), Text, "MS", "`scripts.max_ms`",
        "Timeout for `on_start`, `on_stop` and `on_role_change` while no other script is waiting (100 to 86400000)";
    "notify_file", Given::Flag("notify-file"), Text, "FILE", "none",
        "File listing the targets to notify of failovers, switchovers, data loss and problems; see docs/notifications.md for an example";
    "disk.reserve", Given::Flag("disk-reserve"), Text, "SIZE", "auto",
        "Space on each disk that tables cannot use, so that a full disk only stops growth: `auto` (1/32 of the disk, between 128MiB and 1GiB), a size of at least 128MiB, or 0 to disable";
    "watchdog.device", Given::Flag("watchdog-device"), Text, "FILE", "none",
        "Watchdog device, such as `/dev/watchdog`, that resets this host if PostgreSQL does not stop after the primary loses its lease";
    "agent_stall_ms", Given::Flag("agent-stall-ms"), Text, "MS", "3000",
        "Stop renewing the lease if the sidecar's main loop stalls for this long (500 to 60000)";
    "primary_hang_ms", Given::Flag("primary-hang-ms"), Text, "MS", "10000",
        "Treat PostgreSQL as hung if, for this long, it does not respond, its disk completes no write, or logins fail with a system error (1000 to 600000)";
    "log_format", Given::Flag("log-format"), Text, "FORMAT", "human",
        "Log format: human or json";
    "log_level", Given::Flag("log-level"), Text, "LEVEL", "info",
        "Log level: error, warn, info, debug or trace, or filter directives such as `info,pgha_raft=debug`";
}
