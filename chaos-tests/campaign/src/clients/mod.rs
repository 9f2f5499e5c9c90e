//! The applications: a writer on each route to the primary, logical consumers and heavy load.

mod consumer;
mod heavy;
mod writer;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use pgha_harness::netns::READ_WRITE;
use pgha_harness::process::KillOnDrop;
use pgha_harness::sql::Target;
use pgha_harness::wait;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::features::Feature;
use crate::world::{TIMEOUT, World};
use writer::Writer;
pub(crate) use writer::{Route, Row};

pub(crate) const POOLER_PORT: u16 = 6432;

#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) ledger: Arc<Mutex<Vec<Row>>>,
    /// The writers that reach the primary wherever it is.
    routed: Vec<(i32, Route)>,
    writers: JoinSet<()>,
    stop: watch::Sender<bool>,
    consumers: JoinSet<()>,
    heavy_load: Option<JoinSet<()>>,
    proxy: Option<KillOnDrop>,
}

impl Clients {
    pub(crate) fn start(&mut self, world: &World<'_>) -> anyhow::Result<()> {
        let (cluster, features) = (world.cluster.borrow(), world.features);
        let tls = features
            .has(Feature::Tls)
            .then(|| cluster.tls())
            .transpose()?;
        let (mut routes, mut ports) = (Vec::new(), Vec::new());
        for host in world.data_hosts() {
            let port = Target {
                tls: tls.clone(),
                ..host.port.clone()
            };
            routes.push((Route::Port(host.name.clone()), port));
            routes.push((Route::Direct(host.name.clone()), host.postgres.clone()));
            let port = cluster.read_write(&host.name)?;
            routes.push((Route::NewConnection, port.clone()));
            ports.push(port);
        }
        if features.has(Feature::Pooler) {
            for mut pooler in ports[..2].iter().cloned() {
                pooler.address.set_port(POOLER_PORT);
                routes.push((Route::Pooler, pooler));
            }
        }
        if features.has(Feature::KeptSessions) {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, READ_WRITE));
            let servers: Vec<_> = ports.iter().map(|port| port.address.to_string()).collect();
            let mut proxy = cluster
                .account
                .command(&cluster.binaries.pgha, cluster.client());
            proxy
                .args([
                    "proxy",
                    "--keep-sessions",
                    "--replay",
                    "--servers",
                    &servers.join(","),
                ])
                .args(["--listen", &address.to_string()])
                .current_dir("/")
                .stderr(File::create(world.root.join("proxy.log"))?);
            self.proxy = Some(KillOnDrop(proxy.spawn()?));
            routes.push((
                Route::KeptSession,
                Target {
                    address,
                    ..ports[0].clone()
                },
            ));
        }
        for (id, (route, target)) in (1..).zip(routes) {
            if !matches!(route, Route::Direct(_)) {
                self.routed.push((id, route.clone()));
            }
            let (clock, ledger) = (world.journal.clock, Arc::clone(&self.ledger));
            let writer = Writer {
                id,
                route,
                target,
                clock,
                ledger,
            };
            self.writers.spawn(writer.run(self.stop.subscribe()));
        }
        if features.has(Feature::HeavyLoad) {
            self.heavy_load = Some(heavy::start(&ports)?);
        }
        for (feature, slot) in features.slots() {
            let (ports, file) = (ports.clone(), changes_file(world, slot));
            let bin = world.postgres_bin.clone();
            match feature {
                Feature::Consumer => self.consumers.spawn(consumer::poll(ports, slot, file)),
                _ => self
                    .consumers
                    .spawn(consumer::stream(ports, slot, file, bin)),
            };
        }
        Ok(())
    }

    /// Waits until a new row is acknowledged on every route.
    pub(crate) async fn wait_for_rows(&self) -> anyhow::Result<()> {
        let known = self.ledger.lock().len();
        wait::until("a commit on every route", TIMEOUT, || async {
            let ledger = self.ledger.lock();
            for (id, route) in &self.routed {
                let mut rows = ledger[known..]
                    .iter()
                    .filter(|row| row.attempt.writer == *id);
                let last = rows.clone().next_back();
                anyhow::ensure!(rows.any(Row::is_promised), "{route:?} has none: {last:?}");
            }
            Ok(())
        })
        .await
    }

    /// Stops the heavy load, if any. Fails if it committed nothing, because it then proves nothing.
    pub(crate) async fn stop_heavy_load(&mut self, world: &World<'_>) -> anyhow::Result<()> {
        if self.heavy_load.take().is_none() {
            return Ok(());
        }
        let sql = "SELECT count(*) FROM pgbench_history";
        let count: i64 = wait::until(sql, TIMEOUT, || world.hosts[0].port.value(sql)).await?;
        world
            .journal
            .count("pgbench transactions", count.try_into()?);
        anyhow::ensure!(count > 0, "pgbench committed no transaction");
        Ok(())
    }

    /// Stops the writers after their current rows. The consumers continue.
    pub(crate) async fn stop_writers(&mut self, world: &World<'_>) -> anyhow::Result<()> {
        self.heavy_load = None;
        self.stop.send_replace(true);
        while let Some(ended) = self.writers.join_next().await {
            ended?;
        }
        // TCP may still deliver an INSERT whose writer has long given up.
        let refuse = "CREATE OR REPLACE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql \
                          AS $$BEGIN RAISE 'the writers have stopped'; END$$; \
                      DROP TRIGGER IF EXISTS stopped ON pgha_load; \
                      CREATE TRIGGER stopped BEFORE INSERT ON pgha_load FOR EACH ROW \
                          WHEN (NEW.writer > 0) EXECUTE FUNCTION refuse()";
        world.execute(refuse).await
    }
}

fn changes_file(world: &World<'_>, slot: &str) -> PathBuf {
    world.root.join(format!("{slot}.log"))
}

/// Where the consumer has started again after it found its slot missing.
pub(crate) fn new_slots(world: &World<'_>, slot: &str) -> Vec<pgha_core::Lsn> {
    consumer::new_slots(&changes_file(world, slot))
}

/// The keys of the rows that the consumer of a slot has received.
pub(crate) fn consumed(world: &World<'_>, slot: &str) -> BTreeSet<(i32, i64)> {
    consumer::received(&changes_file(world, slot))
}
