//! Extracts commands, flags and variables from the help output, to find those that are not yet
//! listed.

use super::BinaryRunner;
use super::accepts;

/// Commands that their parent's help does not list.
const HIDDEN: [&str; 8] = [
    "pgha release",
    "pgha-ctl cluster",
    "pgha-ctl edit-config",
    "pgha-ctl list",
    "pgha-ctl perform",
    "pgha-ctl show",
    "pgha-ctl show-config",
    "pgha-ctl spec",
];

/// One flag.
#[derive(Clone, Debug, Default, PartialEq)]
struct Flag {
    /// `-o` and `--output`.
    names: Vec<String>,
    /// The name of its value, or the values.
    kind: Option<String>,
    /// The variable that stands for it.
    variable: Option<String>,
}

/// Returns the interface lines for both binaries.
pub(super) fn lines(runner: &BinaryRunner) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for program in ["pgha", "pgha-ctl"] {
        collect_subcommands(runner, program, &[], &mut found)?;
        let flags = flags(&runner.help(program)?);
        let hidden = HIDDEN
            .iter()
            .filter(|name| name.split(' ').next() == Some(program));
        for command in hidden {
            found.push(format!("command {command}"));
            collect_subcommands(runner, command, &flags, &mut found)?;
        }
        for flag in flags {
            let name = flag.names.last().cloned().unwrap_or_default();
            found.extend(
                flag.variable
                    .map(|variable| format!("variable {variable} {name}")),
            );
        }
    }
    for flag in flags(&runner.help("pgha run")?) {
        let (Some(variable), Some(kind)) = (flag.variable, flag.kind) else {
            continue;
        };
        // No command line can rely on an argument that takes no value of its kind.
        let kind = kind.trim_start_matches("NONE|");
        if let Some(key) = accepts::key_of(runner, &variable, kind)? {
            found.push(format!("variable {variable} {key}"));
            found.push(format!("key {key} {kind}"));
        }
    }
    Ok(found)
}

/// `known` holds the flags inherited from parent commands.
fn collect_subcommands(
    runner: &BinaryRunner,
    command: &str,
    known: &[Flag],
    found: &mut Vec<String>,
) -> anyhow::Result<()> {
    let help = runner.help(command)?;
    let mut all = flags(&help);
    let same = |flag: &Flag| known.iter().any(|other| other.names == flag.names);
    for flag in all.iter().filter(|flag| !same(flag)) {
        let kind = flag
            .kind
            .iter()
            .map(|kind| format!(" {kind}"))
            .collect::<String>();
        let names = flag.names.iter();
        found.extend(names.map(|name| format!("flag {command} {name}{kind}")));
    }
    all.extend(known.iter().cloned());
    for name in commands(&help) {
        let command = format!("{command} {name}");
        found.push(format!("command {command}"));
        // Global flags are listed for one representative command.
        let known = if command == "pgha-ctl status" {
            &[]
        } else {
            &all[..]
        };
        collect_subcommands(runner, &command, known, found)?;
    }
    Ok(())
}

fn section<'a>(help: &'a str, title: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    let lines = help.lines().skip_while(move |line| *line != title).skip(1);
    let lines = lines.take_while(|line| line.is_empty() || line.starts_with(' '));
    lines.map(|line| (line.len() - line.trim_start().len(), line.trim()))
}

pub(super) fn commands(help: &str) -> Vec<&str> {
    let is_title = |line: &&str| *line == "Commands:" || line.ends_with(" commands:");
    let entries = help
        .lines()
        .filter(is_title)
        .flat_map(|title| section(help, title));
    let entries = entries.filter(|(depth, _)| *depth == 2);
    let names = entries.filter_map(|(_, text)| text.split(' ').next());
    names.filter(|name| *name != "help").collect()
}

fn flags(help: &str) -> Vec<Flag> {
    let mut flags: Vec<Flag> = Vec::new();
    let mut text = String::new();
    for (depth, line) in section(help, "Options:") {
        if depth <= 6 && line.starts_with('-') {
            text.clear();
            flags.push(parse_flag(line));
            continue;
        }
        let Some(flag) = flags.last_mut() else {
            continue;
        };
        // The variable may be wrapped onto the next line.
        text.push_str(line);
        text.push(' ');
        let variable = text.split_once("[env: ").map(|(_, rest)| rest);
        flag.variable = variable.and_then(|v| v.split([']', '=', ' ']).next().map(str::to_owned));
        if let Some((value, _)) = line
            .strip_prefix("- ")
            .and_then(|line| line.split_once(':'))
        {
            let before = flag
                .kind
                .take()
                .filter(|kind| kind.chars().any(char::is_lowercase));
            flag.kind = Some(before.map_or_else(|| value.to_owned(), |b| format!("{b}|{value}")));
        }
    }
    flags
}

/// `-o, --output <OUTPUT>`, perhaps with its help two spaces later.
fn parse_flag(line: &str) -> Flag {
    let definition = line.split("  ").next().unwrap_or(line);
    let (names, kind) = match definition.split_once(['<', '[']) {
        Some((names, kind)) => {
            // In brackets the value can be left out.
            let none = if definition.contains('[') {
                "NONE|"
            } else {
                ""
            };
            let kind = kind.trim_matches(['<', '>', '[', ']']);
            (names, Some(format!("{none}{kind}")))
        }
        None => (definition, None),
    };
    Flag {
        names: names
            .split(", ")
            .map(|name| name.trim().to_owned())
            .collect(),
        kind,
        variable: None,
    }
}
