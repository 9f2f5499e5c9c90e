//! Patroni and etcd on three hosts, in synchronous mode.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use pgha_harness::account::{Account, Certificate};
use pgha_harness::hiccup::Hosts;
use pgha_harness::loop_disk::LoopDisk;
use pgha_harness::netns::{Namespace, Network, READ_WRITE};
use pgha_harness::process::{self, KillOnDrop};
use pgha_harness::scratch::Scratch;
use pgha_harness::sql::{Target, Tls};
use pgha_harness::{http, member, plain, wait};
use serde::Deserialize;
use serde_json::json;

use super::system::{HOSTS, Setup, System, SystemName};
use crate::Plan;

const REST_API: u16 = 8008;
/// etcd's defaults, spelled out so that they can be printed.
const ETCD_TIMERS: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=1000"];
/// `ttl`, `loop_wait` and `retry_timeout`: Patroni's defaults.
const DEFAULT_TIMERS: [u64; 3] = [30, 10, 10];
/// Patroni raises lower values to these (`Config._validate_and_adjust_timeouts`).
const LOWEST_TIMERS: [u64; 3] = [20, 1, 3];
const HAPROXY: u16 = 5000;
const HAPROXY_TIMEOUT: Duration = Duration::from_secs(30);

/// The fields are dropped in this order: processes before their disks and network.
pub(super) struct Patroni {
    haproxy: Option<KillOnDrop>,
    services: Vec<KillOnDrop>,
    disks: Vec<LoopDisk>,
    network: Network,
    scratch: Scratch,
    account: Account,
    setup: Setup,
    certificate: Certificate,
    /// The `bin` directory of the virtual environment.
    bin_dir: PathBuf,
}

/// The answer to `GET /cluster`.
#[derive(Debug, Deserialize)]
struct Topology {
    members: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    name: String,
    role: String,
    state: String,
}

fn name(host: usize) -> String {
    format!("n{}", host + 1)
}

fn at(host: usize, port: u16) -> SocketAddr {
    SocketAddr::new(Network::address(host), port)
}

impl Patroni {
    fn directory(&self, host: usize) -> PathBuf {
        self.scratch.path().join(name(host))
    }

    fn config_file(&self, host: usize) -> PathBuf {
        self.directory(host).with_extension("yml")
    }

    fn timers(&self) -> [u64; 3] {
        match self.setup.name {
            SystemName::PatroniFast => LOWEST_TIMERS,
            _ => DEFAULT_TIMERS,
        }
    }

    fn synchronous_mode(&self) -> &'static str {
        if self.setup.quorum_commit {
            "quorum"
        } else {
            "on"
        }
    }

    fn config(&self, host: usize) -> anyhow::Result<serde_json::Value> {
        let directory = self.directory(host);
        let etcd: Vec<SocketAddr> = (0..HOSTS).map(|host| at(host, 2379)).collect();
        let login = |username| json!({"username": username, "password": plain::PASSWORD});
        let [ttl, loop_wait, retry_timeout] = self.timers();
        // pgha with a secret also has TLS and data checksums.
        let mut parameters = json!({
            "ssl": "on",
            "ssl_cert_file": self.certificate.certificate,
            "ssl_key_file": self.certificate.key,
        });
        for (name, value) in self.setup.parameters() {
            parameters[name] = value.into();
        }
        Ok(json!({
            "scope": "bench",
            "name": name(host),
            "restapi": {"listen": at(host, REST_API), "connect_address": at(host, REST_API)},
            "etcd3": {"hosts": etcd},
            "bootstrap": {
                "initdb": ["data-checksums"],
                "dcs": {
                    "ttl": ttl,
                    "loop_wait": loop_wait,
                    "retry_timeout": retry_timeout,
                    "synchronous_mode": self.synchronous_mode(),
                    "postgresql": {
                        "use_pg_rewind": true,
                        "remove_data_directory_on_rewind_failure": true,
                        "parameters": parameters,
                    },
                },
            },
            "postgresql": {
                "listen": at(host, READ_WRITE),
                "connect_address": at(host, READ_WRITE),
                "data_dir": directory.join("postgres"),
                "bin_dir": plain::binaries()?,
                "pgpass": directory.join("pgpass"),
                "authentication": {"superuser": login("postgres"), "replication": login("replicator")},
                "pg_hba": ["host all all samenet scram-sha-256", "host replication all samenet scram-sha-256"],
                // Standbys would log each insert that they refuse.
                "parameters": {"unix_socket_directories": "", "log_min_messages": "log"},
            },
        }))
    }

    fn etcd(&self, host: usize) -> Command {
        let url = |host, port| format!("http://{}", at(host, port));
        let peers = (0..HOSTS).map(|peer| format!("{}={}", name(peer), url(peer, 2380)));
        let mut etcd = self.account.command("etcd", Some(self.network.host(host)));
        etcd.args(["--name", &name(host), "--data-dir"])
            .arg(self.directory(host).join("etcd"))
            .args(["--initial-cluster", &peers.collect::<Vec<_>>().join(",")])
            .args(["--listen-peer-urls", &url(host, 2380)])
            .args(["--initial-advertise-peer-urls", &url(host, 2380)])
            .args(["--listen-client-urls", &url(host, 2379)])
            .args(["--advertise-client-urls", &url(host, 2379)])
            .args(ETCD_TIMERS);
        etcd
    }

    async fn members(&self) -> anyhow::Result<Vec<Node>> {
        let client = Some(self.network.client());
        let answer = http::get_from(client, at(0, REST_API), "/cluster").await?;
        Ok(serde_json::from_str::<Topology>(&answer.body)?.members)
    }

    /// Starts HAProxy on a host, with the health checks of Patroni's own example.
    fn spawn_haproxy(&self, host: usize) -> anyhow::Result<KillOnDrop> {
        let mut config = format!(
            "global\n maxconn 5000\n\
             defaults\n mode tcp\n retries 2\n timeout connect 4s\n timeout check 5s\n \
             timeout client 30m\n timeout server 30m\n\
             listen primary\n bind {}\n option httpchk GET /primary\n \
             default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions\n",
            at(host, HAPROXY)
        );
        for host in 0..HOSTS {
            let (name, server) = (name(host), at(host, READ_WRITE));
            config += &format!(" server {name} {server} check port {REST_API}\n");
        }
        let file = self.directory(host).with_extension("cfg");
        std::fs::write(&file, config)?;
        let mut haproxy = Namespace::command(Some(self.network.host(host)), "haproxy");
        haproxy.args(["-q", "-db", "-f"]).arg(file);
        Ok(KillOnDrop(haproxy.stdin(Stdio::null()).spawn()?))
    }

    /// Moves HAProxy to a host, and returns its port, which leads to the primary.
    pub(super) async fn start_haproxy(&mut self, host: usize) -> anyhow::Result<Target> {
        let address = at(host, HAPROXY);
        self.haproxy = None;
        self.haproxy = Some(self.spawn_haproxy(host)?);
        let port = Target {
            address,
            ..self.port(host)?
        };
        // HAProxy uses every server in turn until its first check has failed.
        wait::until("HAProxy", HAPROXY_TIMEOUT, || async {
            for _ in 0..HOSTS {
                let is_standby: bool = port.value("SELECT pg_is_in_recovery()").await?;
                anyhow::ensure!(!is_standby, "it routes to a standby");
            }
            Ok(())
        })
        .await?;
        Ok(port)
    }
}

impl System for Patroni {
    /// A round takes up to a minute.
    const ROUNDS_MAX: usize = 3;

    fn period(&self) -> Duration {
        let [_, loop_wait, _] = self.timers();
        Duration::from_secs(loop_wait)
    }

    fn load_host(primary: usize) -> usize {
        primary
    }

    async fn start(plan: &Plan, setup: Setup) -> anyhow::Result<Self> {
        let account = Account::detect()?;
        let bin_dir = std::path::absolute(plan.patroni.join("bin"))?;
        let mut patroni = account.command(bin_dir.join("patroni"), None);
        process::run_ok(patroni.arg("--version").current_dir("/")).context(
            "the account postgres cannot run Patroni: run `scripts/install.sh bench`, \
             with PGHA_PATRONI set to a directory that it may read",
        )?;
        let scratch = Scratch::new(&account)?;
        let mut cluster = Self {
            haproxy: None,
            services: Vec::new(),
            disks: Vec::new(),
            network: Network::new(HOSTS)?,
            certificate: Certificate::generate(scratch.path(), &account)?,
            scratch,
            setup,
            account,
            bin_dir,
        };
        for host in 0..HOSTS {
            let (account, directory) = (&cluster.account, cluster.directory(host));
            account.create_dir(&directory, 0o700)?;
            if setup.loop_disks {
                cluster.disks.push(LoopDisk::mount(&directory, account)?);
            }
            // JSON is YAML.
            let config = cluster.config(host)?.to_string();
            account.write_file(&cluster.config_file(host), config.as_bytes(), 0o600)?;
            cluster.boot(host)?;
        }
        Ok(cluster)
    }

    async fn describe(&self) -> anyhow::Result<String> {
        let run = |binary: PathBuf, arguments: &[&str]| {
            let printed = process::run_ok(Command::new(binary).args(arguments))?;
            anyhow::Ok(printed.lines().next().unwrap_or_default().to_owned())
        };
        let [ttl, loop_wait, retry_timeout] = self.timers();
        Ok(format!(
            "{}: synchronous_mode={}, ttl={ttl}, loop_wait={loop_wait}, \
             retry_timeout={retry_timeout}; {}: {}",
            run(self.bin_dir.join("patroni"), &["--version"])?,
            self.synchronous_mode(),
            run("etcd".into(), &["--version"])?.replace(" Version:", ""),
            ETCD_TIMERS.join(" "),
        ))
    }

    fn hosts(&self) -> anyhow::Result<Hosts<'_>> {
        Ok(Hosts {
            network: &self.network,
            disks: &self.disks,
            scratch: self.scratch.path(),
        })
    }

    fn port(&self, host: usize) -> anyhow::Result<Target> {
        Ok(Target {
            address: at(host, READ_WRITE),
            namespace: Some(self.network.client().clone()),
            password: plain::PASSWORD.to_owned(),
            tls: None,
        })
    }

    async fn shared_port(&mut self, host: usize) -> anyhow::Result<Target> {
        let tls = Some(Tls::trusting(&self.certificate.certificate)?);
        Ok(Target {
            tls,
            ..self.start_haproxy(host).await?
        })
    }

    fn postgres(&self, host: usize) -> anyhow::Result<Target> {
        self.port(host)
    }

    async fn healthy_primary(&self) -> anyhow::Result<usize> {
        let members = self.members().await?;
        let synchronous = members
            .iter()
            .filter(|node| node.role.ends_with("_standby"));
        let expected = if self.setup.quorum_commit { 2 } else { 1 };
        anyhow::ensure!(synchronous.count() == expected, "{members:?}");
        let streaming = members.iter().filter(|node| node.state == "streaming");
        anyhow::ensure!(streaming.count() == HOSTS - 1, "{members:?}");
        let is_leader = |node: &&Node| node.role == "leader" && node.state == "running";
        let leader = members.iter().find(is_leader).context("no leader runs")?;
        let primary = (0..HOSTS).find(|host| name(*host) == leader.name);
        let primary = primary.context("an unknown leader")?;
        // etcd has what the members wrote up to `loop_wait` ago.
        let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' \
                   HAVING bool_or(sync_state IN ('sync', 'quorum'))";
        let streaming: i64 = self.port(primary)?.value(sql).await?;
        anyhow::ensure!(streaming == 2, "{streaming} replicas stream");
        Ok(primary)
    }

    fn postmaster_pid(&self, host: usize) -> anyhow::Result<i32> {
        member::first_number(&self.directory(host).join("postgres/postmaster.pid"))
    }

    async fn switchover(&self, from: usize) -> anyhow::Result<()> {
        let members = self.members().await?;
        let candidate = members.iter().find(|node| node.role == "sync_standby");
        let candidate = candidate.context("no synchronous standby")?;
        let binary = self.bin_dir.join("patronictl");
        let mut ctl = self.account.command(binary, Some(self.network.client()));
        ctl.arg("-c").arg(self.config_file(from)).current_dir("/");
        ctl.args(["switchover", "--force", "--leader", &name(from)]);
        let printed = process::run_ok(ctl.args(["--candidate", &candidate.name]))?;
        anyhow::ensure!(printed.contains("Successfully"), "{printed}");
        Ok(())
    }

    fn boot(&mut self, host: usize) -> anyhow::Result<()> {
        let binary = self.bin_dir.join("patroni");
        let mut patroni = self.account.command(binary, Some(self.network.host(host)));
        patroni.arg(self.config_file(host));
        for (mut command, log) in [(self.etcd(host), "etcd.log"), (patroni, "log")] {
            let log = self.directory(host).with_extension(log);
            let log = std::fs::File::options()
                .create(true)
                .append(true)
                .open(log)?;
            command.current_dir("/").stdin(Stdio::null());
            command.stdout(log.try_clone()?).stderr(log);
            self.services.push(KillOnDrop(command.spawn()?));
        }
        Ok(())
    }

    fn stop(mut self, failed: bool) {
        if failed {
            eprintln!("  Patroni's logs: {}", self.scratch.path().display());
            self.scratch.keep();
        }
    }
}

impl Drop for Patroni {
    /// PostgreSQL would outlive Patroni.
    fn drop(&mut self) {
        for host in 0..HOSTS {
            self.network.host(host).kill_all();
        }
    }
}
