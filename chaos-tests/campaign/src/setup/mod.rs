//! Builds a cluster with a seed's features.

mod installation;

use std::cell::{Cell, RefCell};
use std::path::PathBuf;

use anyhow::Context;
use pgha_harness::account::Certificate;
use pgha_harness::netns::Network;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, Member, load, pgbench, plain, wait};

use crate::clients::POOLER_PORT;
use crate::features::{Feature, Features};
use crate::journal::Journal;
use crate::operator::EDITOR;
use crate::world::{Host, TIMEOUT, World};

/// If an action has created `slow-promotion`, this script announces the promotion and delays it.
const PROMOTION_HOOK: &str = r#"#!/bin/sh
mv "${0%/*}/slow-promotion" "$0.running" 2>/dev/null || exit 0
sleep 2
rm -f "$0.running"
"#;
/// Gives a parameter a value that is unique to the invocation.
const EDITOR_SCRIPT: &str = r#"#!/bin/sh
sed -i /parameters.temp_buffers/d "$1"
echo "postgres.parameters.temp_buffers = 100${SUDO_USER#op}" >>"$1"
"#;

/// The software for seeds with the feature `newer-postgres`.
#[derive(clap::Args)]
pub(crate) struct NewerPostgres {
    /// Binaries of a second PostgreSQL version, for the feature newer-postgres.
    #[arg(long, value_name = "DIR")]
    newer_postgres: Option<PathBuf>,
    /// Directory with a pgBackRest that supports that version, also for newer-pgbackrest.
    #[arg(long, value_name = "DIR")]
    newer_tools: Option<PathBuf>,
}

fn options(members: usize) -> ClusterOptions {
    ClusterOptions::with_default_sizes(members)
        .with_small_sizes()
        .initial("postgres.parameters.shared_buffers", "16MB")
}

/// Creates the directories, the network and the configuration, and starts nothing.
pub(crate) fn prepare<'a>(
    features: &'a Features,
    newer: &NewerPostgres,
    journal: &'a Journal,
) -> anyhow::Result<World<'a>> {
    let is_newer = features.has(Feature::NewerPostgres);
    let postgres = match is_newer {
        true => newer
            .newer_postgres
            .clone()
            .context("this seed needs --newer-postgres")?,
        false => plain::binaries()?,
    };
    let mut main = options(features.data_members() + usize::from(features.has(Feature::Witness)))
        .in_namespaces()
        .initial("sync.mode", features.sync_mode())
        // A clone must last long enough for other actions to meet it.
        .initial("clone.max_rate", "12MiB")
        .initial("rehearse.wait", "5s");
    main.secret = features.has(Feature::Secret);
    main.tls = features.has(Feature::Tls);
    if features.has(Feature::HeavyLoad) {
        main = main.initial(
            "postgres.parameters.max_connections",
            100 + features.extra_connections(),
        );
    }
    for (_, slot) in features.slots() {
        main = main.initial(&format!("slots.{slot}"), "logical:postgres:test_decoding");
    }
    let mut settings = main.initial.clone();
    let cluster = Cluster::prepare(main)?;
    settings.extend(cluster.certificate.iter().flat_map(Certificate::settings));
    let root = cluster.scratch.path().canonicalize()?;
    let probe = cluster.ctl().command(&["operations", "--help"]).output()?;
    let mut world = World {
        journal,
        features,
        standby: None,
        hosts: hosts(&cluster)?,
        cluster: RefCell::new(cluster),
        postgres_bin: installation::install(&postgres, &root)?,
        root,
        settings,
        has_operations: probe.status.success(),
        is_recovering: Cell::default(),
        late_undos: RefCell::default(),
        claims: RefCell::default(),
        serial: Cell::default(),
        commit_times: RefCell::default(),
        advertised: RefCell::default(),
    };
    world.write_file(EDITOR, EDITOR_SCRIPT)?;
    create_dir(&world, "repository")?;
    create_dir(&world, "tablespace")?;
    let mut members = std::mem::take(&mut world.cluster.get_mut().members);
    for (host, member) in world.hosts.iter().zip(&mut members) {
        configure(&world, host, member)?;
        if is_newer || features.has(Feature::Backups) && features.has(Feature::NewerPgbackrest) {
            let tools = newer
                .newer_tools
                .as_ref()
                .context("this seed needs --newer-tools")?;
            let path = format!("{}:{}", tools.display(), std::env::var("PATH")?);
            member.environment.push(("PATH".to_owned(), path));
        }
    }
    world.cluster.get_mut().members = members;
    if features.has(Feature::StandbyCluster) {
        world.standby = Some(prepare_standby(&world)?);
    }
    Ok(world)
}

fn hosts(cluster: &Cluster) -> anyhow::Result<Vec<Host>> {
    let host = |(index, member): (usize, &Member)| {
        let postgres = cluster.direct(&member.name)?;
        Ok(Host {
            index,
            name: member.name.clone(),
            namespace: member.namespace.clone().context("no namespace")?,
            data: member.directory.canonicalize()?.join("postgres"),
            port: Target {
                address: member.addresses.read_write,
                ..postgres.clone()
            },
            postgres,
        })
    };
    cluster.members.iter().enumerate().map(host).collect()
}

fn create_dir(world: &World<'_>, name: &str) -> anyhow::Result<PathBuf> {
    let path = world.root.join(name);
    world.cluster.borrow().account.create_dir(&path, 0o700)?;
    Ok(path)
}

fn configure(world: &World<'_>, host: &Host, member: &mut Member) -> anyhow::Result<()> {
    let (features, cluster) = (world.features, world.cluster.borrow());
    if let Some(shared) = &cluster.secret {
        // A rotation writes the file, so the members cannot share it.
        let own = world.secret_file(host);
        cluster
            .account
            .write_file(&own, &std::fs::read(shared)?, 0o600)?;
        member.set_flag("--secret-file", &own.to_string_lossy());
    }
    if features.has(Feature::Sites) {
        member.set_flag("--site", features.site(host.index));
    }
    if host.index >= features.data_members() {
        member.flags.push("--witness".to_owned());
        return Ok(());
    }
    if features.has(Feature::Backups) {
        member.set_flag(
            "--backup-repository",
            &world.root.join("repository").to_string_lossy(),
        );
        let is_async = if features.has(Feature::AsyncArchiving) {
            'y'
        } else {
            'n'
        };
        member.set_flag("--backup-option", &format!("archive-async={is_async}"));
        // The other members take base backups.
        if host.index.is_multiple_of(2) {
            member.set_flag("--backup-clone-min", "0");
        }
    }
    if features.has(Feature::Pooler) {
        member.set_flag(
            "--pooler-listen",
            &format!("{}:{POOLER_PORT}", host.port.address.ip()),
        );
        member.set_flag("--pooler-size", "3");
        member.set_flag("--pooler-mode", "transaction");
    }
    if features.has(Feature::PromotionHook) {
        let hook = world.write_file(&format!("{}.hook", host.name), PROMOTION_HOOK)?;
        member.set_flag("--scripts-pre-promote", &hook);
    }
    configure_postgres(world, &host.name, member)
}

fn configure_postgres(world: &World<'_>, label: &str, member: &mut Member) -> anyhow::Result<()> {
    member.set_flag("--pg-bin-dir", &world.postgres_bin.to_string_lossy());

    if world.features.has(Feature::Tablespace) {
        let own = create_dir(world, &format!("{label}.tablespace"))?;
        member.private_mount = Some((own, world.root.join("tablespace")));
    }
    Ok(())
}

fn prepare_standby(world: &World<'_>) -> anyhow::Result<Cluster> {
    // A standby cannot replay WAL with a lower limit than any that an action sets on its source.
    let limit = 200 + world.features.extra_connections();
    let mut options = options(1).initial("postgres.parameters.max_connections", limit);
    "standby".clone_into(&mut options.cluster);
    let mut standby = Cluster::prepare(options)?;
    standby.members[0].namespace = world.cluster.borrow().client().cloned();
    // After a site switch, the members connect to it.
    let port = &mut standby.members[0].addresses.read_write;
    port.set_ip(Network::address(world.hosts.len()));
    let port = port.to_string();
    standby.members[0].set_flag("--proxy-rw", &port);
    configure_postgres(world, "standby", &mut standby.members[0])?;
    Ok(standby)
}

/// Starts the members, and sets up the features that need a running cluster.
pub(crate) async fn start(world: &mut World<'_>) -> anyhow::Result<()> {
    for cluster in world.standby.iter_mut().chain([world.cluster.get_mut()]) {
        cluster.restart_stopped()?;
    }
    let operator = world.operator();
    let status = operator.wait_healthy().await?;
    let replicas = world
        .data_hosts()
        .iter()
        .rev()
        .filter(|host| status["primary"] != host.name);
    let tags = [
        (
            Feature::DelayedReplica,
            "apply_delay=3s no_load_balance=true",
        ),
        (Feature::PriorityZero, "priority=0"),
    ];
    let tags = tags
        .iter()
        .filter(|(feature, _)| world.features.has(*feature));
    for ((_, tags), host) in tags.zip(replicas) {
        operator
            .insist(&format!("member set {} {tags}", host.name))
            .await?;
    }
    world.execute(load::TABLE).await?;
    if world.features.has(Feature::HeavyLoad) {
        let initialize = || async { pgbench::initialize(&world.hosts[0].port, 1) };
        wait::until("pgbench's tables", TIMEOUT, initialize).await?;
    }
    if world.features.has(Feature::Tablespace) {
        create_tablespace(world).await?;
    }
    if world.standby.is_some() {
        let standby = world.standby_operator()?;
        standby.wait_healthy().await?;
        standby.insist(&world.demote_command()).await?;
    }
    for (_, slot) in world.features.slots() {
        // A consumer is owed only the rows after its slot was created. Its copies are not awaited.
        let sql = format!("SELECT FROM pg_logical_slot_peek_changes('{slot}', NULL, 1)");
        world.execute(&sql).await?;
    }
    operator.wait_healthy().await.map(drop)
}

async fn create_tablespace(world: &World<'_>) -> anyhow::Result<()> {
    let port = &world.hosts[0].port;
    let create = format!(
        "CREATE TABLESPACE extra LOCATION '{}/tablespace'",
        world.root.display()
    );
    wait::until("the tablespace", TIMEOUT, || async {
        let exists = "SELECT count(*) > 0 FROM pg_tablespace WHERE spcname = 'extra'";
        if !port.value::<bool>(exists).await? {
            port.run(&create).await?;
        }
        port.run("ALTER TABLE pgha_load SET TABLESPACE extra").await
    })
    .await
}
