//! Disasters in the backup repository: a damaged file, and a clone that wants to archive there.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pgha_harness::process::run_ok;
use pgha_harness::{Cluster, ClusterOptions, wait};

use super::actor::Actor;
use super::disasters::while_off;
use crate::restores::write_row;
use crate::world::{TIMEOUT, World};

/// The repository's files that match `pattern`.
fn find(world: &World<'_>, pattern: &str) -> Result<Vec<String>> {
    let mut find = Command::new("find");
    find.arg(world.root.join("repository"))
        .args(["-type", "f", "-path", pattern]);
    Ok(run_ok(&mut find)?.lines().map(String::from).collect())
}

/// Truncates a file of the newest backup, or a recent WAL file. A test restore has to name it.
pub(super) async fn damaged_file(mut actor: Actor<'_>) -> Result<()> {
    let (world, operator) = (actor.world, actor.world.operator());
    let port = &world.hosts[0].port;
    let (name, pattern) = if actor.chance(0.5) {
        operator.insist("backup now --yes --kind full").await?;
        let label = world.backup_labels().pop_last().context("no backup")?;
        (label.clone(), format!("*/{label}/bundle/1"))
    } else {
        // The times that were advertised before end in the first of these segments.
        let mut segments: Vec<String> = Vec::new();
        for _ in 0..3 {
            write_row(world, port).await?;
            let switch = || port.value("SELECT pg_walfile_name(pg_switch_wal())");
            segments.push(wait::until("a new segment", TIMEOUT, switch).await?);
        }
        operator.insist("backup check").await?;
        (segments[1].clone(), format!("*/{}-*", segments[1]))
    };
    let file = find(world, &pattern)?
        .into_iter()
        .min()
        .with_context(|| format!("no file matches {pattern}"))?;
    fs::OpenOptions::new()
        .write(true)
        .open(&file)?
        .set_len(20)?;
    world.journal.log(format_args!("truncated {file}"));
    wait::until("a test restore that finds the damage", TIMEOUT, || async {
        let test = operator.run("backup prove").await?;
        let listed: serde_json::Value = operator.query("backup list").await?;
        let known = listed["troubles"].to_string();
        ensure!(known.contains(&format!("{name} is ")), "{test}: {known}");
        Ok(())
    })
    .await?;
    world.journal.count("damaged files", 1);
    Ok(())
}

/// Boots a copy of all hosts in a network of its own, while the original's PostgreSQL is stopped.
pub(super) async fn cloned_hosts(actor: Actor<'_>) -> Result<()> {
    let (world, operator) = (actor.world, actor.world.operator());
    while_off(world, "cp -a $it $it.clone").await?;
    operator.insist("backup check").await?;
    operator.insist("stop --all --yes").await?;
    let mut clone = Cluster::prepare(ClusterOptions::new(world.hosts.len()).in_namespaces())?;
    for (host, copy) in world.hosts.iter().zip(&mut clone.members) {
        let of_clone = |path: &Path| format!("{}.clone", path.display());
        world.with_member(host, |original| {
            copy.flags.clone_from(&original.flags);
            copy.environment.clone_from(&original.environment);
            copy.set_flag("--data-dir", &of_clone(&original.directory));
            copy.private_mount = original
                .private_mount
                .as_ref()
                .map(|(own, at)| (of_clone(own).into(), at.clone()));
        });
    }
    clone.restart_stopped()?;
    let is_refused = wait::until("the answer to the clone", TIMEOUT, || async {
        let file = find(world, "*/pgha-owner.json")?
            .pop()
            .context("no owner")?;
        let record: serde_json::Value = serde_json::from_slice(&fs::read(file)?)?;
        ensure!(!record["answer"].is_null(), "{record}");
        Ok(())
    })
    .await;
    for namespace in clone.members.iter().filter_map(|it| it.namespace.as_ref()) {
        namespace.kill_all();
    }
    clone.finish();
    is_refused?;
    operator.insist("start --all").await?;
    world.journal.count("clones refused", 1);
    Ok(())
}
