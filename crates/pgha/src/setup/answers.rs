//! Collects setup's input from flags, or by prompting on the terminal.

use std::io::{self, IsTerminal as _};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use pgha_config::{ConfigArgs, HostPort};
use pgha_input::{SECRET_BYTES_MAX, read_text_from};
use pgha_runtime::environment::host_name;
use pgha_tls::{Secrets, read_private};

use super::terminal::{Echo, prompt};

const PORT: u16 = 7400;

/// Reads the file of `--secret-file`, or standard input for `-`.
pub(super) fn secret_file(config: &ConfigArgs) -> anyhow::Result<Option<Secrets>> {
    let Some(path) = config.get("secret_file").map(<[String]>::concat) else {
        return Ok(None);
    };
    if path != "-" {
        return read_secret(Path::new(&path)).map(Some);
    }
    let text = match io::stdin().is_terminal() {
        true => prompt("Cluster secret", Echo::Off)?,
        false => read_text_from(io::stdin().lock(), SECRET_BYTES_MAX)
            .context("could not read standard input")?,
    };
    let secrets = text.parse().context("--secret-file = - (standard input)")?;
    Ok(Some(secrets))
}

pub(super) fn read_secret(path: &Path) -> anyhow::Result<Secrets> {
    let shown = || format!("--secret-file = {}", path.display());
    let text = read_private(path).with_context(shown)?;
    text.parse().with_context(shown)
}

/// Asks for what no flag has given. Returns the secret, if one was typed.
pub(super) fn ask(
    config: &mut ConfigArgs,
    asks_secret: bool,
    mut question: impl FnMut(&str, Echo) -> io::Result<String>,
) -> anyhow::Result<Option<Secrets>> {
    if config.get("name").is_none() {
        let host = host_name().unwrap_or_default();
        let name = question(&format!("Name of this member [{host}]"), Echo::On)?;
        if !name.is_empty() {
            config.set("name", vec![name]);
        }
    }
    if !has_peer_source(config) {
        let members = question(
            "All members of the new cluster, including this one (NAME=ADDRESS,NAME=ADDRESS,...), \
             or the address of one member of an existing cluster",
            Echo::On,
        )?;
        let is_new = members.contains('=');
        let members = members.split([',', ' ']);
        let members = members.filter(|member| !member.is_empty());
        let members: Vec<String> = members.map(str::to_owned).collect();
        if !members.is_empty() {
            config.set(if is_new { "peers" } else { "join" }, members);
        }
    }
    let secrets = match asks_secret {
        true => ask_secret(&mut question)?,
        false => None,
    };
    propose_sync(config, &mut question)?;
    Ok(secrets)
}

/// Lets the operator of a new cluster with replicas decline synchronous replication. Either answer
/// is written to the configuration, so that it also applies to adopted data.
fn propose_sync(
    config: &mut ConfigArgs,
    question: &mut impl FnMut(&str, Echo) -> io::Result<String>,
) -> anyhow::Result<()> {
    let mut initial = config.get("initial").unwrap_or_default().to_vec();
    let has_replicas = config.get("peers").is_some_and(|peers| peers.len() > 1);
    let own = config.get("postgres.parameters").unwrap_or_default();
    let decides = |it: &String| it.contains("sync.mode") || it.contains("synchronous_commit");
    if !has_replicas || initial.iter().chain(own).any(decides) {
        return Ok(());
    }
    let text = "Enable synchronous replication (sync.mode=sync), so that commits wait for a \
                replica and are not lost in a failover? [Y/n]";
    let mode = loop {
        match question(text, Echo::On)?.to_ascii_lowercase().as_str() {
            "" | "y" | "yes" => break "sync",
            "n" | "no" => break "async",
            _ => {}
        }
    };
    initial.push(format!("sync.mode={mode}"));
    config.set("initial", initial);
    Ok(())
}

fn ask_secret(
    question: &mut impl FnMut(&str, Echo) -> io::Result<String>,
) -> anyhow::Result<Option<Secrets>> {
    let mut refused = String::new();
    loop {
        let secret = question(
            &format!(
                "{refused}Cluster secret from the first host [press Enter if this is the first host]"
            ),
            Echo::Off,
        )?;
        if secret.is_empty() {
            return Ok(None);
        }
        match secret.parse() {
            Ok(secrets) => return Ok(Some(secrets)),
            // Operators may type `y`, expecting a different question.
            Err(error) => refused = format!("Invalid secret: {error}.\n"),
        }
    }
}

fn has_peer_source(config: &ConfigArgs) -> bool {
    let keys = ["peers", "join", "discover"];
    keys.iter().any(|key| config.get(key).is_some())
}

/// Adds the default name and ports. Fails if no members are given.
pub(super) fn complete(config: &mut ConfigArgs) -> anyhow::Result<()> {
    if !has_peer_source(config) {
        bail!(
            "no members specified: use --peers NAME=ADDRESS,NAME=ADDRESS,... to list all members \
             of a new cluster (only this one for a single-member cluster), or --join ADDRESS to \
             join an existing cluster through one of its members"
        );
    }
    if config.get("name").is_none() {
        let name = host_name().context("could not determine the host name: specify --name NAME")?;
        config.set("name", vec![name]);
    }
    for key in ["peers", "join"] {
        if let Some(items) = config.get(key) {
            let items = items.iter().map(|item| with_port(item)).collect();
            config.set(key, items);
        }
    }
    Ok(())
}

/// Adds the default port 7400 to an item such as `db1=10.0.0.1`.
fn with_port(item: &str) -> String {
    let (name, address) = match item.split_once('=') {
        Some((name, address)) => (format!("{name}="), address),
        None => (String::new(), item),
    };
    let bare = address.trim_matches(['[', ']']).parse::<IpAddr>();
    let address = match (bare, address.parse::<HostPort>()) {
        (Ok(ip), _) => SocketAddr::from((ip, PORT)).to_string(),
        (Err(_), Err(_)) if !address.contains(':') => format!("{address}:{PORT}"),
        (Err(_), _) => address.to_owned(),
    };
    name + &address
}

/// Asks before anything is changed.
pub(super) fn confirm(is_interactive: bool) -> anyhow::Result<()> {
    if !is_interactive {
        return Ok(());
    }
    ensure!(
        io::stdin().is_terminal(),
        "cannot ask for confirmation without a terminal: specify --yes"
    );
    eprint!("Continue? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    ensure!(
        matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"),
        "not confirmed, nothing was changed"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use pgha_tls::ClusterSecret;

    use super::*;

    fn answer_with(typed: &str) -> (ConfigArgs, anyhow::Result<Option<Secrets>>) {
        let mut config = ConfigArgs::default();
        let mut lines = typed.lines();
        let secret = ask(&mut config, true, |_, _| {
            Ok(lines.next().unwrap_or_default().to_owned())
        });
        (config, secret)
    }

    #[test]
    fn three_answers_make_a_member() {
        let secrets = Secrets::from(ClusterSecret::generate());
        let (mut config, secret) = answer_with(&format!(
            "db1\ndb1=10.0.0.1, db2=db2:7500,db3=fd00::3\n{}",
            *secrets.text()
        ));
        assert_eq!(secret.expect("a secret"), Some(secrets));
        complete(&mut config).expect("complete");
        assert_eq!(config.get("name"), Some(&["db1".to_owned()][..]));
        let peers = ["db1=10.0.0.1:7400", "db2=db2:7500", "db3=[fd00::3]:7400"];
        assert_eq!(config.get("peers").expect("given"), peers);
    }

    #[test]
    fn a_new_cluster_with_replicas_is_offered_synchronous_commits() {
        for (typed, expected) in [
            ("a\na=a,b=b\n\n\n", "sync.mode=sync"),
            ("a\na=a,b=b\n\nmaybe\nN\n", "sync.mode=async"),
            ("a\na=a\n\n\n", ""),
            ("a\nb.example.com\n\n\n", ""),
        ] {
            let (config, _) = answer_with(typed);
            assert_eq!(config.get("initial").unwrap_or_default().concat(), expected);
        }
    }

    #[test]
    fn an_address_alone_is_a_cluster_to_join() {
        let (mut config, secret) = answer_with("\ndb1.example.com\ny\n\n");
        assert_eq!(secret.expect("none"), None);
        complete(&mut config).expect("complete");
        assert_eq!(config.get("join").expect("given"), ["db1.example.com:7400"]);
        assert_eq!(config.get("name").expect("that of the host").len(), 1);
    }

    #[test]
    fn without_members_the_refusal_has_both_flags() {
        let (mut config, _) = answer_with("n1\n\n\n");
        let error = complete(&mut config).expect_err("refused").to_string();
        assert!(
            error.contains("--peers") && error.contains("--join"),
            "{error}"
        );
    }
}
