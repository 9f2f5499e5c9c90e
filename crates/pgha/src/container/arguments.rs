//! Parses the container's arguments: either another command, or options for `postgres`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context as _, bail};
use pgha_data::config::{ParameterTrust, UserParameters, is_shared};
use pgha_data::existing::{read_access, read_conf};

use super::access;

const SERVER: &str = "postgres";
/// Options that make `postgres` print something and exit.
const INFO_OPTIONS: [&str; 6] = ["-?", "--help", "--describe-config", "-V", "--version", "-C"];
/// Short options for parameters.
const SHORT_OPTIONS: [(&str, &str); 4] = [
    ("-B", "shared_buffers"),
    ("-N", "max_connections"),
    ("-h", "listen_addresses"),
    ("-p", "port"),
];

/// What the container was asked to run.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Invocation {
    /// A command to execute unchanged.
    Program(Vec<OsString>),
    /// A server with these parameters, in their order.
    Server(Vec<(String, String)>),
}

pub(super) fn parse(command: &[OsString]) -> anyhow::Result<Invocation> {
    let server = OsString::from(SERVER);
    let is_option = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    let options = match command.split_first() {
        None => command,
        Some((first, _)) if is_option(first) => command,
        Some((first, rest)) if *first == server => rest,
        Some(_) => return Ok(Invocation::Program(command.to_vec())),
    };
    let is_info_option = |word: &OsString| INFO_OPTIONS.iter().any(|known| word == known);
    if options.iter().any(is_info_option) {
        let whole = std::iter::once(server).chain(options.iter().cloned());
        return Ok(Invocation::Program(whole.collect()));
    }
    let mut words = options.iter().map(|word| word.to_string_lossy());
    let mut given = Vec::new();
    while let Some(word) = words.next() {
        let value = |words: &mut dyn Iterator<Item = _>| {
            let next = words.next();
            next.with_context(|| format!("pgha: option {word} requires a value"))
        };
        let short = SHORT_OPTIONS.iter().find(|(option, _)| *option == word);
        let pair = if let Some((_, name)) = short {
            format!("{name}={}", value(&mut words)?)
        } else if word == "-c" {
            value(&mut words)?.into_owned()
        } else if let Some(pair) = word.strip_prefix("-c").or_else(|| word.strip_prefix("--")) {
            pair.to_owned()
        } else {
            bail!("pgha: postgres option {word} is not supported: use -c NAME=VALUE instead");
        };
        let (name, value) = pair
            .split_once('=')
            .with_context(|| format!("pgha: invalid parameter {pair:?}: expected -c NAME=VALUE"))?;
        let name = name.trim().to_ascii_lowercase().replace('-', "_");
        given.push((name, value.to_owned()));
    }
    Ok(Invocation::Server(given))
}

/// The port for applications, where the arguments give one.
pub(super) fn port(given: &[(String, String)]) -> anyhow::Result<Option<u16>> {
    let port = given.iter().rfind(|(name, _)| name == "port");
    port.map(|(_, port)| port.parse())
        .transpose()
        .context("pgha: invalid port: expected a number from 1 to 65535")
}

type Pairs = BTreeMap<String, String>;

/// Settings from the arguments and from the files that they name.
#[derive(Debug, Default)]
pub(super) struct ServerSettings {
    /// Parameters of this member.
    pub(super) own: Pairs,
    /// Parameters that must be the same on every member.
    pub(super) shared: Pairs,
    /// Who may log in, as lines for `postgres.hba`.
    pub(super) rules: Vec<String>,
    /// Parameters for [`access::apply`].
    pub(super) access: Pairs,
}

/// Splits the parameters by scope. Those that pgha manages are ignored with a warning, because the
/// official image starts with the same arguments.
pub(super) fn classify_parameters(
    given: Vec<(String, String)>,
    is_alone: bool,
) -> anyhow::Result<ServerSettings> {
    let mut wanted = Pairs::new();
    for (name, value) in &given {
        if name == "config_file" {
            let settings = read_conf(Path::new(value)).context("pgha: config_file")?;
            let settings = settings.into_iter();
            wanted.extend(settings.map(|setting| (setting.name, setting.value)));
        }
    }
    wanted.extend(given.into_iter().filter(|(name, _)| name != "config_file"));
    wanted.remove("port");
    let access = access::PARAMETERS.into_iter();
    let access = access
        .filter_map(|name| wanted.remove_entry(name))
        .collect();
    let rules = match wanted.remove("hba_file") {
        Some(file) => rules(Path::new(&file))?,
        None => Vec::new(),
    };
    let (taken, refused) = UserParameters::filter_valid(&wanted, ParameterTrust::MayRunCode);
    for error in refused {
        let (name, value) = (error.name, error.value);
        if name.starts_with("ssl") || name == "password_encryption" {
            bail!("pgha: cannot apply {name}={value:?}: {}", error.why);
        }
        eprintln!("pgha: {name}={value} has no effect ({})", error.why);
    }
    let taken = taken
        .iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let (shared, own) = taken.partition(|(name, _)| !is_alone && is_shared(name));
    Ok(ServerSettings {
        own,
        shared,
        rules,
        access,
    })
}

/// Reads the user's `pg_hba.conf`. Ignoring it would admit every client that has a password.
fn rules(file: &Path) -> anyhow::Result<Vec<String>> {
    let lines = read_access(file).context("pgha: hba_file")?;
    if lines.is_empty() {
        bail!(
            "pgha: {} contains no rules, so no client could log in: add at least one rule",
            file.display()
        );
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        let words = shlex::split(line).expect("closed quotes");
        words.into_iter().map(Into::into).collect()
    }

    fn parse_line(line: &str) -> anyhow::Result<Invocation> {
        parse(&words(line))
    }

    fn owned(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        let pairs = pairs.iter();
        let pairs = pairs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        pairs.collect()
    }

    #[test]
    fn the_arguments_are_those_of_the_official_image() {
        let memory = [("shared_buffers", "1GB"), ("max_connections", "50")];
        for (line, parameters) in [
            ("-c shared_buffers=1GB -N 50", &memory[..]),
            (
                "postgres -cshared_buffers=1GB --max-connections=50",
                &memory,
            ),
            ("", &[]),
        ] {
            let server = Invocation::Server(owned(parameters));
            assert_eq!(parse_line(line).expect("a server"), server, "{line}");
        }
        for (line, program) in [
            ("psql -c 'SELECT 1'", "psql -c 'SELECT 1'"),
            ("postgres --version", "postgres --version"),
            ("--help", "postgres --help"),
        ] {
            let program = Invocation::Program(words(program));
            assert_eq!(parse_line(line).expect("a program"), program);
        }
        for wrong in ["-c", "-c work_mem", "-S 1"] {
            assert!(parse_line(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn managed_parameters_are_dropped_and_shared_ones_separated() {
        let given = owned(&[
            ("fsync", "off"),
            ("port", "5432"),
            ("work_mem", "8MB"),
            ("max_connections", "50"),
        ]);
        let wanted = classify_parameters(given.clone(), false).expect("parameters");
        assert!(wanted.own.keys().eq(["work_mem"]));
        assert!(wanted.shared.keys().eq(["max_connections"]));
        let wanted = classify_parameters(given, true).expect("parameters");
        assert_eq!((wanted.own.len(), wanted.shared.len()), (2, 0));
    }

    #[test]
    fn rules_of_a_mounted_file_are_kept() {
        let files = tempfile::tempdir().expect("a directory");
        let hba = files.path().join("pg_hba.conf");
        let rules = "local all all trust\nhost app app 10.0.0.0/8 scram-sha-256";
        std::fs::write(&hba, rules).expect("written");
        let conf = files.path().join("postgresql.conf");
        std::fs::write(&conf, format!("hba_file = '{}'\n", hba.display())).expect("written");
        let given = |file: &Path| vec![("config_file".to_owned(), file.display().to_string())];
        let wanted = classify_parameters(given(&conf), true).expect("parameters");
        assert_eq!(wanted.rules.join("\n"), rules);
        std::fs::remove_file(&hba).expect("removed");
        let without = classify_parameters(given(&conf), true);
        assert!(without.is_err(), "everybody would be let in");
    }
}
