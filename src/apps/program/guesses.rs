//! Handles commands and options that users know from other Kafka tools: as hidden aliases, or with
//! a hint if Ottla's command behaves differently.

use clap::Parser as _;
use clap::error::ErrorKind;

use super::OnlyCommands;

/// Index of the first argument after the program name and a command of one word.
const AFTER_COMMAND: usize = 2;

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

/// Advice for a command that Ottla does not have.
struct Hint {
    /// The words that the user has typed.
    guess: &'static str,
    /// The probable intention of the user.
    purpose: &'static str,
    /// The Ottla command for that purpose.
    command: &'static str,
}

const HINTS: &[Hint] = &[
    Hint {
        guess: "start",
        purpose: "run a node",
        command: "ottla [server.properties]",
    },
    Hint {
        guess: "tail",
        purpose: "print new records",
        command: "ottla consume TOPIC --from end",
    },
    Hint {
        guess: "maintenance",
        purpose: "prepare a node for a restart",
        command: "ottla broker maintenance",
    },
    Hint {
        guess: "roll",
        purpose: "restart all nodes, one at a time",
        command: "ottla cluster roll",
    },
    Hint {
        guess: "decommission",
        purpose: "remove a broker",
        command: "ottla broker decommission ID",
    },
    Hint {
        guess: "console",
        purpose: "start a node with the web console at http://localhost:9644",
        command: "ottla",
    },
    Hint {
        guess: "lag",
        purpose: "show the lag of all groups",
        command: "ottla group list",
    },
    Hint {
        guess: "registry",
        purpose: "decode records with the schema registry that you run",
        command: "ottla consume TOPIC --schema-registry URL",
    },
    Hint {
        guess: "profile",
        purpose: "connect with the settings in ~/.config/ottla/NAME.properties",
        command: "ottla COMMAND --profile NAME",
    },
    Hint {
        guess: "topic add-partitions",
        purpose: "add partitions",
        command: "ottla topic alter TOPIC --partitions TOTAL",
    },
    Hint {
        guess: "topic alter-config",
        purpose: "change a config",
        command: "ottla topic alter TOPIC -c KEY=VALUE",
    },
    Hint {
        guess: "topic purge",
        purpose: "delete all records of a topic",
        command: "ottla topic trim TOPIC --before end",
    },
];

/// Expands an alias in `arguments`, whose first element is the program name. Returns a hint as the
/// error if the command is in `HINTS`.
pub(super) fn resolve(arguments: &mut Vec<String>) -> Result<(), String> {
    let hint = HINTS.iter().find(|hint| has_command(arguments, hint.guess));
    if let Some(Hint {
        guess,
        purpose,
        command,
    }) = hint
    {
        return Err(format!(
            "there is no command '{guess}'. To {purpose}, use: {command}"
        ));
    }

    let alias = ALIASES
        .iter()
        .find(|(alias, _)| has_command(arguments, alias));
    if let Some((alias, command)) = alias {
        let alias_words = 1..=alias.split(' ').count();
        arguments.splice(alias_words, command.split(' ').map(str::to_owned));
    }

    if has_command(arguments, "produce") || has_command(arguments, "consume") {
        move_topic_first(arguments);
    }
    // `ottla balance` without a verb means `ottla balance status`.
    if has_command(arguments, "balance") && lacks_verb(arguments) {
        arguments.insert(AFTER_COMMAND, "status".to_owned());
    }

    Ok(())
}

/// Returns whether the command needs a subcommand that the arguments do not contain.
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
    command
        .split(' ')
        .zip(1..)
        .all(|(word, index)| match arguments.get(index) {
            Some(argument) => argument == word || argument.strip_suffix('s') == Some(word),
            None => false,
        })
}

/// Turns `-t TOPIC` of kcat, or `--topic TOPIC` of Kafka's tools, into the first argument of the
/// command.
fn move_topic_first(arguments: &mut Vec<String>) {
    let option_index = arguments
        .iter()
        .take_while(|argument| *argument != "--")
        .position(|argument| argument == "-t" || argument == "--topic");

    // An option without a value stays in place, so that clap reports it.
    if let Some(index) = option_index
        && index + 1 < arguments.len()
    {
        let topic = arguments.remove(index + 1);
        arguments.remove(index);
        arguments.insert(AFTER_COMMAND, topic);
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
