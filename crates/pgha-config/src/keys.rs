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

/// Other names of keys in the file.
const ALIASES: [(&str, &str); 1] = [("scripts.before_promote", "scripts.pre_promote")];

/// The key of that name.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
    let name = alias.map_or(name, |(_, name)| name);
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
        "Name of the cluster: letters, digits, `.`, `_` and `-`, at most 63";
    "name", Given::Flag("name"), Text, "NAME", "as at its last start, at first the host name",
        "Name of this member, unique in the cluster: letters, digits, `.`, `_` and `-`, at most 40";
    "data_dir", Given::Flag("data-dir"), Text, "DIR", "/var/lib/pgha",
        "Directory of the sidecar: Raft store, run files and, unless set otherwise, PostgreSQL";
    "listen", Given::Flag("listen"), Text, "IP:PORT", "0.0.0.0:7400",
        "Where peers and `pgha-ctl` reach this sidecar (gRPC)";
    "advertise", Given::Flag("advertise"), Text, "HOST:PORT", "own entry in `peers`, else `listen`",
        "The same as seen by others; its host also serves the other ports, unless these have their own";
    "peers", Given::Flag("peers"), Peers, "NAME=HOST:PORT,...", "none: a cluster of one",
        "All members of a new cluster, this one included, in any order; the same set everywhere";
    "join", Given::Flag("join"), Hosts, "HOST:PORT,...", "none",
        "Members of a running cluster that this new member joins; any of them will do";
    "discover", Given::Flag("discover"), Text, "NAME:PORT", "none",
        "A name that resolves to the addresses of all members, in the place of `peers`";
    "expect", Given::Flag("expect"), Text, "N", "3",
        "With `discover`: how many members form the cluster; those that come later join it";
    "witness", Given::Flag("witness"), Switch, "BOOL", "false",
        "Vote without a PostgreSQL";
    "secret_file", Given::Flag("secret-file"), Text, "FILE", "none: the cluster is open",
        "File with the cluster's secret, as `pgha secret new` prints it; the same on every member";
    "secret", Given::Variable("PGHA_SECRET"), Secret, "SECRET", "none",
        "The secret itself";
    "tls.ca_file", Given::Flag("tls-ca-file"), Text, "FILE", "none",
        "The authority that has signed the certificates of all members (PEM), beside the secret or in its place";
    "tls.cert_file", Given::Flag("tls-cert-file"), Text, "FILE", "none",
        "The certificate of this member, with its name as a DNS name, and those of the authorities between it and `tls.ca_file` (PEM)";
    "tls.key_file", Given::Flag("tls-key-file"), Text, "FILE", "none",
        "The key of `tls.cert_file` (PEM)";
    "http.listen", Given::Flag("http-listen"), Text, "IP:PORT", "0.0.0.0:8008",
        "Health checks for load balancers, and metrics";
    "http.tls", Given::Flag("http-tls"), Switch, "BOOL", "false",
        "Answer by TLS only";
    "http.cert_file", Given::Flag("http-cert-file"), Text, "FILE", "`tls.cert_file`, else pgha makes one",
        "With `http.tls`: the certificate to show (PEM), and those of the authorities between it and the root";
    "http.key_file", Given::Flag("http-key-file"), Text, "FILE", "none",
        "The key of `http.cert_file` (PEM)";
    "http.token_file", Given::Flag("http-token-file"), Text, "FILE", "none: every host may ask",
        "File with the token that callers show for everything but health checks";
    "http.postgres_metrics", Given::Flag("http-postgres-metrics"), Switch, "BOOL", "true",
        "Whether the metrics have PostgreSQL's own statistics, as `postgres_exporter` names them";
    "proxy.read_write", Given::Flag("proxy-rw"), Text, "IP:PORT", "0.0.0.0:5432",
        "The port for applications that always is the primary";
    "proxy.read_only", Given::Flag("proxy-ro"), Text, "IP:PORT", "port of `proxy.read_write` + 2000",
        "The port for applications that spreads reads over the replicas; sessions of one client address stay together";
    "proxy.trusted_proxies", Given::Flag("proxy-trusted-proxies"), Hosts, "IP[/PREFIX],...", "none",
        "Load balancers in front of both ports. Their connections must begin with a PROXY protocol header";
    "pooler.listen", Given::Flag("pooler-listen"), Text, "IP:PORT", "none: no pooler",
        "A port for applications with many short sessions: PgBouncer in front of the read-write port, usually on port 6432";
    "pooler.read_only", Given::Flag("pooler-ro"), Text, "IP:PORT", "none",
        "The same in front of the read-only port";
    "pooler.mode", Given::Flag("pooler-mode"), Text, "MODE", "transaction",
        "When a client gives its session of PostgreSQL back: transaction, session, statement";
    "pooler.size", Given::Flag("pooler-size"), Text, "N", "20",
        "Sessions of PostgreSQL for each user and database (1 to 10000)";
    "pooler.clients", Given::Flag("pooler-clients"), Text, "N", "1000",
        "Clients at a time (1 to 100000)";
    "pooler.parameters", Given::Flag("pooler-parameter"), Pairs, "KEY=VALUE", "none",
        "More settings of PgBouncer, as its manual has them";
    "backup.repository", Given::Flag("backup-repository"), Text, "PLACE", "none: no backups",
        "Where backups and WAL go, the same on every member: a directory, `MEMBER:/DIR`, `s3://BUCKET/PATH`, `azure://CONTAINER/PATH` or `gs://BUCKET/PATH`; docs/backup.md";
    "backup.credentials_file", Given::Flag("backup-credentials-file"), Text, "FILE", "none",
        "File with the keys for it, as options of pgBackRest";
    "backup.options", Given::Flag("backup-option"), Pairs, "NAME=VALUE", "none",
        "More options of pgBackRest, as its manual has them";
    "backup.full", Given::Flag("backup-full"), Text, "TIMES", "0 1 * * 0",
        "When everything is copied, as for cron, or none";
    "backup.differential", Given::Flag("backup-differential"), Text, "TIMES", "none",
        "When all is copied that has changed since the last full backup";
    "backup.incremental", Given::Flag("backup-incremental"), Text, "TIMES", "0 1 * * 1-6",
        "When all is copied that has changed since the last backup";
    "backup.keep", Given::Flag("backup-keep"), Text, "N", "14d",
        "How many full backups are kept (`4`), or how far one can go back (`14d`)";
    "backup.proof", Given::Flag("backup-proof"), Text, "TIMES", "0 5 * * 0",
        "When the last backup is restored beside the data, read and thrown away, to prove that it can be";
    "backup.wal_max", Given::Flag("backup-wal-max"), Text, "SIZE", "16GiB",
        "WAL that waits for a repository that cannot be reached; what comes then is given up. Unless this is given, a small disk lowers it";
    "backup.clone_min", Given::Flag("backup-clone-min"), Text, "SIZE", "10GiB",
        "From this size on a new copy of the data comes from the repository, where otherwise the primary would have to send it";
    "virtual_ip", Given::Flag("virtual-ip"), Text, "IP/PREFIX", "none",
        "An address that is always at the primary's host, for applications that know one address only: docs/connect.md; the same on every data member";
    "virtual_ip_read_only", Given::Flag("virtual-ip-read-only"), Text, "IP/PREFIX", "none",
        "The same at the host of a replica";
    "virtual_ip_interface", Given::Flag("virtual-ip-interface"), Text, "NAME", "the one that has an address in the same network",
        "The interface that gets both";
    "postgres.listen", Given::Flag("pg-listen"), Text, "IP:PORT", "0.0.0.0:5433",
        "Where PostgreSQL itself listens: replication, and the sidecar's proxy";
    "postgres.advertise", Given::Flag("pg-advertise"), Text, "HOST:PORT", "host of `advertise`, port of `postgres.listen`",
        "Where the other members reach this PostgreSQL";
    "postgres.direct", Given::Flag("pg-direct"), Switch, "BOOL", "false",
        "Admit logins from other hosts straight to PostgreSQL, past the gate";
    "postgres.data_dir", Given::Flag("pg-data-dir"), Text, "DIR", "`data_dir`/postgres",
        "PostgreSQL's data directory";
    "postgres.socket_dir", Given::Flag("pg-socket-dir"), Text, "DIR", "`data_dir`/run",
        "Directory of PostgreSQL's unix socket, where the sidecar's user is the superuser";
    "postgres.bin_dir", Given::Flag("pg-bin-dir"), Text, "DIR", "found",
        "Directory of the PostgreSQL programs";
    "postgres.superuser", Given::Flag("pg-superuser"), Text, "ROLE", "postgres",
        "The superuser that is made at the first initialisation";
    "postgres.superuser_password", Given::Variable("PGHA_PG_SUPERUSER_PASSWORD"), Secret, "PASSWORD", "drawn, written under `data_dir`",
        "Its password, set at the first initialisation";
    "postgres.superuser_password_file", Given::Flag("pg-superuser-password-file"), Text, "FILE", "none",
        "File that holds this password in its only line";
    "postgres.replication_user", Given::Flag("pg-replication-user"), Text, "ROLE", "pgha_replication",
        "The role that replicas stream as";
    "postgres.hba", Given::Flag("pg-hba"), Lines, "LINES", "none",
        "Lines of your own for `pg_hba.conf`, after the generated ones that replication needs";
    "postgres.server_hba", Given::Flag("pg-server-hba"), Lines, "LINES", "none",
        "The lines of a `pg_hba.conf` as a server without pgha has them: whom none of them means stays out";
    "postgres.parameters", Given::Flag("pg-parameters"), Pairs, "NAME=VALUE", "none",
        "A parameter of this member's PostgreSQL, in the place of the cluster's";
    "postgres.client_auth", Given::Flag("pg-client-auth"), Text, "METHOD", "scram-sha-256",
        "How clients of the ports log in, where no line of `pg_hba.conf` says more: scram-sha-256, md5 (also takes passwords of the older kind), trust (everybody is let in as any user)";
    "postgres.local_trust", Given::Flag("pg-local-trust"), Switch, "BOOL", "false",
        "Trust clients of the unix socket unless a rule says otherwise, as is usual in a container";
    "initdb.args", Given::Flag("initdb-args"), Text, "ARGS", "none",
        "More arguments for `initdb`, quoted as for a shell";
    "initdb.database", Given::Flag("initdb-database"), Text, "NAME", "none",
        "A database that a new cluster begins with";
    "initdb.scripts", Given::Flag("initdb-scripts"), Text, "DIR", "none",
        "Scripts that fill a new cluster before anybody else can see it: `*.sh`, `*.sql`, `*.sql.gz`, `*.sql.xz` and `*.sql.zst`, in the order of their names";
    "initial", Given::Flag("initial"), Pairs, "KEY=VALUE", "none",
        "A cluster-wide setting of a new cluster; ignored once the cluster exists";
    "scripts.before_stop", Given::Flag("scripts-before-stop"), Text, "FILE", "none",
        "A program that runs on the primary before it hands over as planned, while it still serves; `pgha-ctl stop` does not run it";
    "scripts.pre_promote", Given::Flag("scripts-pre-promote"), Text, "FILE", "none",
        "A program that runs before this member becomes primary; where it fails, this member does not";
    "scripts.on_role_change", Given::Flag("scripts-on-role-change"), Text, "COMMAND", "none",
        "Runs after this member has begun to serve as primary or as replica, if that is its first role or another one";
    "scripts.on_start", Given::Flag("scripts-on-start"), Text, "COMMAND", "none",
        "Runs after its PostgreSQL has begun to serve";
    "scripts.on_stop", Given::Flag("scripts-on-stop"), Text, "COMMAND", "none",
        "Runs after its PostgreSQL has ceased to serve";
    "scripts.primary_role", Given::Flag("scripts-primary-role"), Text, "WORD", "primary",
        "What these three scripts get as the role of a primary: `master` for scripts that were written for Patroni before version 4";
    "scripts.max_ms", Given::Flag("scripts-max-ms"), Text, "MS", "10000",
        "How long each script may take (100 to 25000)";
    "scripts.callback_max_ms", Given::Flag("scripts-callback-max-ms"), Text, "MS", "`scripts.max_ms`",
        "How long `on_start`, `on_stop` and `on_role_change` may take while no other script is waiting (100 to 86400000)";
    "notify_file", Given::Flag("notify-file"), Text, "FILE", "none",
        "Who hears of changes of primary, losses and problems: docs/monitoring.md has an example";
    "disk.reserve", Given::Flag("disk-reserve"), Text, "SIZE", "auto",
        "Room on each disk that tables may not take, so that a full disk stops only growth: `auto` for 1/32 of the disk within 128MiB and 1GiB, a size from 128MiB on, or 0 for none";
    "watchdog.device", Given::Flag("watchdog-device"), Text, "FILE", "none",
        "A watchdog device, `/dev/watchdog`, that resets this host where the PostgreSQL of a primary that lost its lease does not end";
    "agent_stall_ms", Given::Flag("agent-stall-ms"), Text, "MS", "3000",
        "The lease is not renewed once the sidecar's loop stood still for so long (500 to 60000)";
    "primary_hang_ms", Given::Flag("primary-hang-ms"), Text, "MS", "10000",
        "PostgreSQL counts as hung once it has not answered, its disk has completed no write, or logins have failed with a system error, for so long (1000 to 600000)";
    "log_format", Given::Flag("log-format"), Text, "FORMAT", "human",
        "Log lines for people or for programs: human, json";
    "log_level", Given::Flag("log-level"), Text, "LEVEL", "info",
        "error, warn, info, debug or trace, or directives such as `info,pgha_raft=debug`";
}
