//! The list of commands in `ottla --help`, grouped under headings.
//!
//! clap lists all commands in one block, so this module writes the list into a help template. Man
//! pages and completions do not use the template.

/// The headings with their commands, the everyday ones first.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Topics, records and groups",
        &[
            "topic", "produce", "consume", "group", "top", "client", "config", "txn",
        ],
    ),
    (
        "Run a node",
        &["serve", "demo", "test-cluster", "check", "ready"],
    ),
    (
        "Operate a cluster",
        &[
            "cluster", "broker", "canary", "balance", "reassign", "log-dirs", "tier", "scrub",
            "repair", "bench",
        ],
    ),
    ("Access and quotas", &["acl", "user", "token", "quota"]),
    (
        "Files of a node",
        &[
            "format",
            "random-uuid",
            "info",
            "dump-log",
            "repair-metadata",
            "zookeeper",
        ],
    ),
    (
        "This program",
        &[
            "debug",
            "install-tools",
            "completion",
            "man",
            "version",
            "help",
        ],
    ),
];

/// clap adds the command `help` only while it parses, so its description is not available here.
const HELP_DESCRIPTION: &str = "Print this message or the help of the given subcommand(s)";

/// Returns the program with a help text that groups its commands.
pub(super) fn with_groups(program: clap::Command) -> clap::Command {
    let commands = list_commands(&program);
    let header = *program.get_styles().get_header();

    program.help_template(format!(
        "\
{{about-with-newline}}
{{usage-heading}} {{usage}}

{commands}{header}Arguments:{header:#}
{{positionals}}

{header}Options:{header:#}
{{options}}{{after-help}}"
    ))
}

/// Formats the groups in clap's style, each followed by an empty line.
fn list_commands(program: &clap::Command) -> String {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let width = grouped_names().map(str::len).max().unwrap_or(0);

    let mut text = String::new();
    for (heading, names) in GROUPS {
        text += &format!("{header}{heading}:{header:#}\n");
        for name in *names {
            let description = match program.find_subcommand(name) {
                Some(command) => describe(command),
                None => HELP_DESCRIPTION.to_owned(),
            };
            text += &format!("  {literal}{name:width$}{literal:#}  {description}\n");
        }
        text += "\n";
    }
    text
}

fn describe(command: &clap::Command) -> String {
    let mut description = command.get_about().unwrap_or_default().to_string();
    for alias in command.get_visible_aliases() {
        description += &format!(" [alias: {alias}]");
    }
    description
}

fn grouped_names() -> impl Iterator<Item = &'static str> {
    GROUPS.iter().flat_map(|(_, names)| names.iter().copied())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    #[test]
    fn each_command_is_in_one_group() {
        let mut program = Cli::command();
        program.build();

        let mut visible: Vec<&str> = program
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
            .map(clap::Command::get_name)
            .collect();
        let mut grouped: Vec<&str> = grouped_names().collect();
        visible.sort_unstable();
        grouped.sort_unstable();

        assert_eq!(grouped, visible, "GROUPS must list each command once");
    }

    #[test]
    fn the_help_has_the_groups_and_the_options_of_a_node() {
        let help = with_groups(Cli::command()).render_help().to_string();

        for part in [
            "\n\nTopics, records and groups:\n  topic            List, ",
            "\n\nArguments:\n  [server.properties]",
            "\n\nOptions:\n      --override",
            "\n\nExit codes: ",
        ] {
            assert!(help.contains(part), "{part:?} is missing in:\n{help}");
        }
    }
}
