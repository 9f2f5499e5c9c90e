//! `pg_hba.conf` rules apply to the clients of every port exactly as on a plain server.

mod container;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, bail, ensure};
use pgha_harness::options::Ports;
use pgha_harness::plain::HaProxy;
use pgha_harness::plain::PlainPostgres;
use pgha_harness::{Cluster, ClusterOptions, wait};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::net::TcpSocket;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, NoTls};

use crate::helpers::{TIMEOUT, primary_first, set};

const PASSWORD: &str = "the same";
/// Each round has its own rules; `PGHA_ROUNDS` overrides the number.
const ROUNDS: usize = 4;
const RULES: usize = 12;
const CLIENTS: usize = 14;
/// Two clients have fixed rules, because the random ones may admit all clients or none.
const FIXED_RULES: [(Ipv4Addr, &str); 2] = [
    (Ipv4Addr::new(127, 4, 0, 1), "reject"),
    (Ipv4Addr::new(127, 4, 0, 2), "scram-sha-256"),
];
/// The first and last rule keep the test itself from being locked out.
const FIRST_RULE: &str = "host all postgres 127.0.0.1/32 scram-sha-256";
const LAST_RULE: &str = "host all all all scram-sha-256";

const KINDS: [&str; 4] = ["host", "host", "hostnossl", "hostssl"];
const DATABASES: [&str; 5] = ["all", "app", "postgres", "app,postgres", "sameuser"];
const USERS: [&str; 6] = ["all", "app", "ann", "\"Bob\"", "ann,\"Bob\"", "+staff"];
const ADDRESSES: [&str; 14] = [
    "all",
    "samehost",
    "samenet",
    "localhost",
    "0.0.0.0/0",
    "::/0",
    "127.0.0.0/8",
    "127.1.0.0/16",
    "127.1.2.0/24",
    "127.1.2.0 255.255.255.0",
    "127.1.2.3/32",
    "127.1.128.0/17",
    "127.2.0.0/15",
    "no-such-host.invalid",
];
const METHODS: [&str; 4] = ["scram-sha-256", "scram-sha-256", "reject", "md5"];

struct Client {
    from: Ipv4Addr,
    user: &'static str,
    database: &'static str,
}

impl Client {
    fn draw(random: &mut StdRng) -> Self {
        let known = [[0, 1], [1, 1], [1, 3], [2, 3], [2, 4], [200, 1], [3, 3]];
        let [third, last] = *known.choose(random).expect("some");
        Self {
            from: Ipv4Addr::new(127, random.random_range(0..4), third, last),
            user: ["app", "ann", "Bob"].choose(random).expect("some"),
            database: ["app", "postgres"].choose(random).expect("some"),
        }
    }

    /// Returns true if the login is accepted.
    async fn can_log_in(&self, port: SocketAddr) -> anyhow::Result<bool> {
        match self.connect(port).await {
            Ok(_) => Ok(true),
            Err(error) => match error.downcast_ref::<tokio_postgres::Error>() {
                Some(refusal)
                    if refusal.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION) =>
                {
                    Ok(false)
                }
                _ => Err(error),
            },
        }
    }

    async fn connect(&self, port: SocketAddr) -> anyhow::Result<tokio_postgres::Client> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((self.from, 0).into())?;
        let stream = socket.connect(port).await?;
        let mut config = Config::new();
        config
            .user(self.user)
            .dbname(self.database)
            .password(PASSWORD);
        let (client, connection) = config.connect_raw(stream, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

fn draw_rule(random: &mut StdRng) -> String {
    let mut one = |of: &[&'static str]| *of.choose(random).expect("some");
    let fields = [&KINDS[..], &DATABASES, &USERS, &ADDRESSES, &METHODS].map(&mut one);
    fields.join(" ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hba_rules_match_a_plain_server() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3);
    let mut cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let directory = cluster.scratch.path().join("plain");
    let mut plain = PlainPostgres::init(&cluster.account, &directory, cluster.ports.take()?)?;
    plain.start(None).await?;
    let seed = std::env::var("PGHA_SEED").ok();
    let seed: u64 = seed.map_or_else(|| Ok(rand::random()), |text| text.parse())?;
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let rounds = std::env::var("PGHA_ROUNDS").ok();
    let rounds = rounds.map_or(Ok(ROUNDS), |text| text.parse())?;
    let mut roles = ["app", "ann", "\"Bob\""].map(str::to_owned).to_vec();
    roles.extend((0..rounds).map(|round| format!("mark_{round}")));
    for target in [plain.target(), cluster.read_write(&primary)?] {
        for role in &roles {
            let create = format!("CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'");
            target.run(&create).await?;
        }
        target.run("CREATE ROLE staff ROLE ann").await?;
        target.run("CREATE DATABASE app").await?;
    }
    let mut ports = vec![];
    for name in cluster.names() {
        ports.push(cluster.read_write(&name)?.address);
        ports.push(cluster.read_only(&name)?.address);
    }
    for round in 0..rounds {
        // Rejects a marker user, which shows when a port has loaded these rules.
        let marked = format!("mark_{round}");
        let mark = format!("host all {marked} all reject");
        // A random rule must not reject the next round's marker too early.
        let next = format!("host all mark_{} all scram-sha-256", round + 1);
        let mut rules = vec![FIRST_RULE.to_owned(), mark, next];
        rules.extend(FIXED_RULES.map(|(from, method)| format!("host all all {from}/32 {method}")));
        rules.extend((0..RULES).map(|_| draw_rule(&mut random)));
        rules.push(LAST_RULE.to_owned());
        fs::write(directory.join("pg_hba.conf"), rules.join("\n") + "\n")?;
        let reloaded: bool = plain.target().value("SELECT pg_reload_conf()").await?;
        ensure!(reloaded);
        let numbered = rules.iter().enumerate();
        let settings = numbered.map(|(at, rule)| format!("postgres.hba.{at:02}={rule}"));
        set(&cluster, &settings.collect::<Vec<_>>()).await?;
        // A read-only port may show one replica's rules and route the next client to the other.
        cluster.ctl().run_ok(&["wait"]).await?;
        for port in ports.iter().chain([&plain.target().address]) {
            wait::until("the new rules", TIMEOUT, || async {
                let mut config = Config::new();
                config.host(port.ip().to_string()).port(port.port());
                config.user(&marked).dbname("postgres").password(PASSWORD);
                match config.connect(NoTls).await {
                    Ok(_) => bail!("{marked} is let in"),
                    Err(error) => ensure!(error.code().is_some(), "{error}"),
                }
                Ok(())
            })
            .await?;
        }
        let mut clients: Vec<_> = (0..CLIENTS).map(|_| Client::draw(&mut random)).collect();
        for (client, (from, method)) in clients.iter_mut().zip(FIXED_RULES) {
            client.from = from;
            ensure!(client.can_log_in(plain.target().address).await? == (method != "reject"));
        }
        for client in clients {
            let expected = client.can_log_in(plain.target().address).await?;
            for port in &ports {
                let found = client.can_log_in(*port).await;
                let found = found.with_context(|| port.to_string())?;
                ensure!(
                    found == expected,
                    "{} as {} in {} through {port}: {found}, to a plain server {expected}, by\n{}",
                    client.from,
                    client.user,
                    client.database,
                    rules.join("\n")
                );
            }
        }
    }
    plain.kill();
    cluster.finish();
    Ok(())
}

/// Returns the configuration of two load balancers for a port: one connects from a trusted address,
/// the other does not.
fn balancers(port: SocketAddr, trusted: u16, other: u16) -> String {
    format!(
        "defaults\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n\
         listen trusted\n bind 127.0.0.1:{trusted}\n server one {port} send-proxy-v2 source {BALANCER}\n\
         listen other\n bind 127.0.0.1:{other}\n server one {port} send-proxy\n"
    )
}

const BALANCER: &str = "127.9.0.1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hba_rules_apply_behind_a_balancer_and_a_pooler() -> anyhow::Result<()> {
    let mut ports = Ports::reserve()?;
    let options = ClusterOptions::new(2)
        .initial("postgres.hba.1", "host all ann 127.1.0.0/16 reject")
        .flag("--proxy-trusted-proxies", BALANCER);
    let mut cluster = Cluster::prepare(options)?;
    let mut poolers = Vec::new();
    for member in &mut cluster.members {
        let pooler = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()?));
        member.set_flag("--pooler-listen", &pooler.to_string());
        member.set_flag("--pooler-mode", "transaction");
        member.start()?;
        poolers.push(pooler);
    }
    cluster.wait_healthy(TIMEOUT).await?;
    let [primary, replica] = primary_first(&cluster).await?;
    let create = format!("CREATE ROLE ann LOGIN PASSWORD '{PASSWORD}'");
    cluster.read_write(&primary)?.run(&create).await?;
    let (trusted, other) = (ports.take()?, ports.take()?);
    let file = cluster.scratch.path().join("haproxy.cfg");
    let replica = cluster.read_write(&replica)?.address;
    let _haproxy = HaProxy::start(&file, &balancers(replica, trusted, other), trusted).await?;

    let client = |from| Client {
        from,
        user: "ann",
        database: "postgres",
    };
    let refused = client(Ipv4Addr::new(127, 1, 2, 3));
    let welcome = client(Ipv4Addr::new(127, 2, 0, 1));
    let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let entered = refused.can_log_in(at(trusted)).await?;
    ensure!(!entered, "let in through the balancer");
    ensure!(welcome.can_log_in(at(trusted)).await?);
    let entered = welcome.can_log_in(at(other)).await;
    ensure!(entered.is_err(), "a balancer that is not trusted");
    for pooler in poolers {
        wait::until("the pooler", TIMEOUT, || async {
            ensure!(welcome.can_log_in(pooler).await?);
            Ok(())
        })
        .await?;
        let entered = refused.can_log_in(pooler).await;
        ensure!(entered.is_err(), "let in through the pooler");
    }

    let session = welcome.connect(at(trusted)).await?;
    let seen: String = session
        .query_one("SELECT host(inet_client_addr())", &[])
        .await?
        .get(0);
    ensure!(seen == welcome.from.to_string(), "{seen}");
    cluster.finish();
    Ok(())
}
