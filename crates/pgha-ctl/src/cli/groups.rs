//! Groups the commands in `--help`, which clap can do only for options.

use std::fmt::Write;

use clap::CommandFactory;

use super::Cli;

/// Each heading with its commands.
const GROUPS: [(&str, &str); 7] = [
    (
        "Status",
        "status watch top topology doctor check history explain events pool wait bundle",
    ),
    (
        "Failover",
        "switchover failover rehearse pause resume quorum",
    ),
    (
        "Maintenance",
        "restart reload checkpoint stop start drain undrain reinit verify accept-collation upgrade operations",
    ),
    ("Cluster", "member settings apply identity secret notify"),
    (
        "Backup and recovery",
        "backup restore promote-cluster demote-cluster",
    ),
    ("Client", "psql dsn commit-status-sql"),
    ("Other", "completions version"),
];

/// The command line, with grouped commands in its help.
pub(super) fn command() -> clap::Command {
    let cli = super::patronictl::add_aliases(Cli::command());
    // A subcommand then lists its own options first.
    let cli = cli.mut_args(|option| option.help_heading("Global options"));
    let (header, literal) = (
        cli.get_styles().get_header(),
        cli.get_styles().get_literal(),
    );
    let mut groups = String::new();
    for (title, names) in GROUPS {
        // Writing to a string cannot fail.
        let _ = writeln!(groups, "\n{header}{title} commands:{header:#}");
        for command in names
            .split(' ')
            .filter_map(|name| cli.find_subcommand(name))
        {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            let _ = write!(groups, "  {literal}{name:<18}{literal:#} {about}");
            for alias in command.get_visible_aliases() {
                let _ = write!(groups, " [alias: {alias}]");
            }
            groups.push('\n');
        }
    }
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{groups}\n{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    cli.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_every_visible_command_once() {
        let help = command().render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let entry = format!("\n  {} ", command.get_name());
            let expected = usize::from(!command.is_hide_set());
            assert_eq!(help.matches(&entry).count(), expected, "{entry}");
        }
    }
}
