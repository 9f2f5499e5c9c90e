//! The secret of a cluster that has one volume: that of a lone server too, which others may join later.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use nix::fcntl::{Flock, FlockArg};
use pgha_core::report::Trouble;
use pgha_data::write_atomically;
use pgha_node::context::Context;
use pgha_tls::ClusterSecret;

use super::older::Older;
use super::variables::Variables;

/// The file that has it. It follows from a password that all nodes have, or the first member that starts draws it.
pub(super) fn find(variables: &Variables, older: &Older) -> anyhow::Result<Option<PathBuf>> {
    if variables.has_secret() {
        let file = variables.get("PGHA_SECRET_FILE");
        return Ok(file.map(PathBuf::from));
    }
    let file = variables.data().join("secret");
    let password = &older.password;
    if !password.is_empty() {
        // Written once: later the cluster may have another one.
        if !file.exists() {
            if let Some(name) = older.lacks {
                bail!(
                    "pgha: {name} is missing, by which the nodes prove themselves to each other: everybody knows its default. Give \
                     all nodes the same one"
                );
            }
            write(&file, &ClusterSecret::of_password(password))?;
        }
        return Ok(Some(file));
    }
    if !variables.shares_volume() && !variables.is_alone() {
        return Ok(None);
    }
    let lock = File::create(file.with_extension("lock")).context("pgha: cannot lock the secret")?;
    let _held = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, error)| error)?;
    if !file.exists() {
        write(&file, &ClusterSecret::draw())?;
    }
    Ok(Some(file))
}

fn write(file: &Path, secret: &ClusterSecret) -> anyhow::Result<()> {
    Ok(write_atomically(
        file,
        format!("{}\n", *secret.text()).as_bytes(),
    )?)
}

const LOOK: Duration = Duration::from_secs(10);
const NAME: &str = "secret";
/// The marks of their secrets, each with what they are the default of.
const KNOWN: [(&str, &str); 3] = [
    ("182eaf1b", "PostDock's REPLICATION_PASSWORD"),
    ("34a14ae5", "docker-pgrepl's PGREPL_TOKEN"),
    ("e58af9a7", "REPLICATION_PASSWORD in cascades.yaml"),
];

/// Says so while the cluster has a secret that follows from a password that everybody knows. Files made for older systems have
/// such a password on some nodes, and none on the others, so the nodes find each other by nothing else.
pub(crate) fn watch(context: &Arc<Context>) {
    let context = Arc::clone(context);
    tokio::spawn(async move {
        loop {
            context
                .node
                .troubles
                .note(NAME, trouble(&context.node.access.marks()));
            tokio::time::sleep(LOOK).await;
        }
    });
}

fn trouble(marks: &[String]) -> Option<Trouble> {
    let (_, whose) = KNOWN
        .iter()
        .find(|(mark, _)| marks.iter().any(|own| own == mark))?;
    Some(Trouble {
        text: format!("everybody knows the secret of this cluster: it is the default of {whose}"),
        way_out:
            "`pgha-ctl secret rotate` draws another one. Nodes that are added later need its file"
                .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use pgha_tls::ClusterSecret;

    use super::*;

    #[test]
    fn the_marks_are_those_of_the_defaults() {
        for (password, (mark, _)) in ["replication_pass", "abc123", "postgres"].iter().zip(KNOWN) {
            assert_eq!(
                ClusterSecret::of_password(password).mark(),
                mark,
                "{password}"
            );
        }
        assert!(trouble(&["00000000".to_owned()]).is_none());
    }
}
