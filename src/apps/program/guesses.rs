//! Handles commands and options that users know from other Kafka tools: as hidden aliases, or with
//! a hint if Ottla's command behaves differently.

use clap::Parser as _;
use clap::error::ErrorKind;

use super::OnlyCommands;

/// Aliases and the Ottla commands that they expand to. The first match applies.
const ALIASES: &[(&str, &str)] = &[
    ("topic produce", "produce"),
    ("topic consume", "consume"),
    ("broker list", "cluster brokers"),
    ("broker ls", "cluster brokers"),
    ("brokers", "cluster brokers"),
    ("health", "cluster health"),
    ("status", "cluster health"),
];

/// Hints for unknown commands: the input, its probable purpose, and the Ottla command for that
/// purpose.
const HINTS: &[(&str, &str, &str)] = &[
    ("start", "run a node", "ottla [server.properties]"),
    (
        "tail",
        "print new records",
        "ottla consume TOPIC --from end",
    ),
    (
        "maintenance",
        "prepare a node for a restart",
        "ottla broker maintenance",
    ),
    (
        "roll",
        "restart all nodes, one at a time",
        "ottla cluster roll",
    ),
    (
        "decommission",
        "remove a broker",
        "ottla broker decommission ID",
    ),
    (
        "console",
        "start a node with the web console at http://localhost:9644",
        "ottla",
    ),
    (
        "topic add-partitions",
        "add partitions",
        "ottla topic alter TOPIC --partitions TOTAL",
    ),
    (
        "topic alter-config",
        "change a config",
        "ottla topic alter TOPIC -c KEY=VALUE",
    ),
    (
        "topic purge",
        "delete all records of a topic",
        "ottla topic trim TOPIC --before end",
    ),
];

/// Expands an alias in `arguments`, whose first element is the program name. Returns a hint as the
/// error if the command is in `HINTS`.
pub(super) fn resolve(arguments: &mut Vec<String>) -> Result<(), String> {
    if let Some((guess, purpose, command)) = HINTS
        .iter()
        .find(|(guess, ..)| has_command(arguments, guess))
    {
        return Err(format!(
            "there is no command '{guess}'. To {purpose}, use: {command}"
        ));
    }
    if let Some((alias, command)) = ALIASES
        .iter()
        .find(|(alias, _)| has_command(arguments, alias))
    {
        arguments.splice(
            1..=alias.split(' ').count(),
            command.split(' ').map(str::to_owned),
        );
    }
    if has_command(arguments, "produce") || has_command(arguments, "consume") {
        move_topic_first(arguments);
    }
    if has_command(arguments, "balance") && lacks_verb(arguments) {
        arguments.insert(2, "status".to_owned());
    }
    Ok(())
}

fn lacks_verb(arguments: &[String]) -> bool {
    OnlyCommands::try_parse_from(arguments).is_err_and(|error| {
        matches!(
            error.kind(),
            ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        )
    })
}

/// Returns whether the arguments begin with these words. Nouns can be in the plural.
fn has_command(arguments: &[String], command: &str) -> bool {
    command.split(' ').zip(1..).all(|(word, index)| {
        let argument = arguments.get(index);
        argument
            .is_some_and(|argument| argument == word || argument.strip_suffix('s') == Some(word))
    })
}

/// Turns `-t TOPIC` of kcat, or `--topic TOPIC` of Kafka's tools, into the first argument of the
/// command.
fn move_topic_first(arguments: &mut Vec<String>) {
    let mut options = arguments.iter().take_while(|argument| *argument != "--");
    let option = options.position(|argument| argument == "-t" || argument == "--topic");
    if let Some(option) = option.filter(|option| option + 1 < arguments.len()) {
        arguments.remove(option);
        let topic = arguments.remove(option);
        arguments.insert(2, topic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;

    fn resolved(line: &str) -> Result<String, String> {
        let mut arguments = format!("ottla {line}")
            .split(' ')
            .map(str::to_owned)
            .collect();
        resolve(&mut arguments)?;
        assert!(Cli::try_parse_from(&arguments).is_ok(), "{arguments:?}");
        Ok(arguments[1..].join(" "))
    }

    #[test]
    fn aliases_become_valid_commands() {
        for (guess, command) in [
            ("topic produce orders a", "produce orders a"),
            ("topics consume orders", "consume orders"),
            ("broker list -o json", "cluster brokers -o json"),
            ("brokers", "cluster brokers"),
            ("broker maintenance list", "broker maintenance list"),
            ("status --wait", "cluster health --wait"),
            ("consume -c 1 -t orders -e", "consume orders -c 1 -e"),
            ("produce a --topic orders", "produce orders a"),
            ("produce orders -- -t a", "produce orders -- -t a"),
            ("balance", "balance status"),
            ("balance -b a:1 -o json", "balance status -b a:1 -o json"),
            ("balance -b a:1 pause", "balance -b a:1 pause"),
            ("group lag billing", "group lag billing"),
            ("group list -t share", "group list -t share"),
        ] {
            assert_eq!(resolved(guess).as_deref(), Ok(command));
        }
    }

    #[test]
    fn hints_name_the_whole_command() {
        for (guess, command) in [
            ("maintenance", "ottla broker maintenance"),
            ("roll", "ottla cluster roll"),
            ("decommission 4", "ottla broker decommission"),
            ("console", "localhost:9644"),
        ] {
            assert!(
                resolved(guess).is_err_and(|hint| hint.contains(command)),
                "{guess}"
            );
        }
    }

    #[test]
    fn a_command_that_deletes_records_is_only_a_hint() {
        assert!(resolved("topic purge orders").is_err_and(|hint| hint.contains("topic trim")));
    }
}
