//! Parses the command line, and calls the crate that has the command: `startup`, `offline`, `demo`,
//! `commands` or `tools`.
//!
//! This crate has only the commands that need the whole command line, or parts of both a node and a
//! client.

mod completion;
mod debug_bundle;
mod guesses;
mod helm_hook;
mod help;
mod kafka_names;
mod man;
mod server_stop;
mod test_cluster;
mod tier;
mod write_errors;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use kafka_names::Called;
use ottla_base::ids::{random_id, uuid_to_string};
use ottla_offline::{dump_log, format, info, repair_metadata};
use ottla_startup::{EXIT_INVALID_ARGUMENTS, check, kubernetes, ready, serve, strimzi};

/// Error message for `-daemon`, an option of `kafka-server-start.sh`.
const NO_DAEMON: &str = "-daemon is not supported: Ottla runs in the foreground. Use systemd as \
                         in docs/operating/migration.md, or: nohup ottla server.properties > \
                         ottla.log 2>&1 &";

/// Parses the arguments, runs the command, and returns the exit code.
pub fn main() -> ExitCode {
    let arguments: Result<Vec<String>, _> =
        std::env::args_os().map(OsString::into_string).collect();
    let arguments = match arguments {
        Ok(arguments) => arguments,
        Err(argument) => {
            eprintln!("error: the argument {argument:?} is not valid UTF-8");
            return ExitCode::from(EXIT_INVALID_ARGUMENTS);
        }
    };

    ottla_config::providers::set_kubernetes_reader(kubernetes::read);
    let arguments = match kafka_names::run(arguments) {
        Called::Tool(code) => return code,
        Called::Command(arguments) => arguments,
    };

    if arguments.iter().any(|argument| argument == "-daemon") {
        eprintln!("{NO_DAEMON}");
        return ExitCode::FAILURE;
    }

    let cli = parse(arguments);
    run(cli.command.unwrap_or(Command::Serve(cli.serve)))
}

fn run(command: Command) -> ExitCode {
    match command {
        Command::Serve(arguments) => serve::run(&arguments),
        Command::Format(arguments) => format::run(&arguments),
        Command::RepairMetadata(arguments) => repair_metadata::run(&arguments),
        Command::Info(arguments) => info::run(&arguments),
        Command::RandomUuid => {
            println!("{}", uuid_to_string(random_id()));
            ExitCode::SUCCESS
        }
        Command::DumpLog(arguments) => dump_log::run(&arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::Zookeeper(command) => command.run(),
        Command::Debug(command) => debug_bundle::run(&command),
        Command::Ready(arguments) => ready::run(&arguments),
        Command::Demo(arguments) => ottla_demo::run(&arguments),
        Command::TestCluster(arguments) => test_cluster::run(&arguments),
        Command::InstallTools(arguments) => kafka_names::install(&arguments),
        Command::Completion(arguments) => completion::print_script(&arguments),
        Command::Complete(arguments) => completion::complete(arguments),
        Command::Strimzi(command) => strimzi::run(&command),
        Command::HelmHook(hook) => helm_hook::run(&hook),
        Command::Man(arguments) => man::run(&arguments),
        Command::Version => {
            let build = if cfg!(debug_assertions) {
                " (debug build)"
            } else {
                ""
            };
            println!("ottla {}{build}", env!("CARGO_PKG_VERSION"));
            ExitCode::SUCCESS
        }
        Command::Tier(arguments) => {
            write_errors::report_without_stack_trace();
            write_errors::end_at_closed_pipe();
            tier::run(arguments)
        }
        Command::Cluster(command) => {
            write_errors::report_without_stack_trace();
            // `consume` handles a closed pipe itself, because it must leave its group before it
            // exits.
            if !matches!(command, ottla_commands::Command::Consume(_)) {
                write_errors::end_at_closed_pipe();
            }
            command.run()
        }
    }
}

/// Parses the arguments. A plain word that is not a file is a misspelled command, and the error
/// suggests a similar one.
fn parse(mut arguments: Vec<String>) -> Cli {
    move_command_first(&mut arguments);

    // `ottla help` prints the same text as `ottla --help`, which only `Cli` has.
    let is_program_help = matches!(arguments.as_slice(), [_, command] if command == "help");
    let starts_with_command = arguments.get(1).is_some_and(|first| is_command_word(first));
    if starts_with_command && !is_program_help {
        return Cli {
            command: Some(parse_command(arguments)),
            serve: serve::Serve::default(),
        };
    }

    help::with_groups(Cli::command())
        .try_get_matches_from(arguments)
        .and_then(|matches| Cli::from_arg_matches(&matches))
        .unwrap_or_else(|error| hide_setting(error).exit())
}

/// Returns whether `argument` looks like the name of a command, and is not an existing file.
fn is_command_word(argument: &str) -> bool {
    let is_word = argument
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    is_word && !argument.starts_with('-') && !Path::new(argument).exists()
}

/// Parses arguments that start with a command or its alias. Exits the process if they are invalid.
fn parse_command(mut arguments: Vec<String>) -> Command {
    if let Err(hint) = guesses::resolve(&mut arguments) {
        clap::Error::raw(ErrorKind::InvalidSubcommand, hint + "\n").exit();
    }

    match OnlyCommands::try_parse_from(arguments) {
        Ok(parsed) => parsed.command,
        Err(error) => hide_setting(hide_delete_suggestion(error)).exit(),
    }
}

/// Hides the value in clap's error for a malformed `KEY=VALUE` argument, because it may contain a
/// password.
fn hide_setting(mut error: clap::Error) -> clap::Error {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let is_setting = argument.is_some_and(|name| name.contains("KEY=VALUE"));

    if is_setting && error.kind() == ErrorKind::ValueValidation {
        let placeholder = ContextValue::String("[hidden]".to_owned());
        error.insert(ContextKind::InvalidValue, placeholder);
    }
    error
}

/// Moves the command before the options that select a cluster, as in
/// `ottla -b HOST:PORT topic list`.
fn move_command_first(arguments: &mut [String]) {
    const OPTIONS: [&str; 6] = [
        "-b",
        "--brokers",
        "--bootstrap-server",
        "--profile",
        "-X",
        "--set",
    ];

    // Skip the leading options. `--option=VALUE` is one argument, and `--option VALUE` is two.
    let mut command_index = 1;
    while let Some(argument) = arguments.get(command_index) {
        command_index += match argument.split_once('=') {
            Some((option, _)) if OPTIONS.contains(&option) => 1,
            None if OPTIONS.contains(&argument.as_str()) => 2,
            _ => break,
        };
    }

    // The rotation turns `-b HOST:PORT topic` into `topic -b HOST:PORT`.
    if let Some(words) = arguments.get_mut(1..=command_index) {
        words.rotate_right(1);
    }
}

/// Removes the suggestions from clap's error for an unknown command if they include `delete`. A
/// typo such as `topic delet-leaders` must not lead the user to a command that loses data.
fn hide_delete_suggestion(mut error: clap::Error) -> clap::Error {
    let suggested = match error.get(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::Strings(names)) => names.as_slice(),
        Some(ContextValue::String(name)) => std::slice::from_ref(name),
        _ => &[],
    };

    if suggested.iter().any(|name| name == "delete") {
        error.remove(ContextKind::SuggestedSubcommand);
    }
    error
}

// The command line without the arguments of `serve`, so that clap cannot take a misspelled command
// for the name of a configuration file.
#[derive(Parser)]
#[command(name = "ottla", version)]
struct OnlyCommands {
    #[command(subcommand)]
    command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 success, 1 failure, 2 invalid arguments, 3 no broker can \
                          be reached, 4 declined by the user";

/// A Kafka-compatible broker in a single binary. Runs a node if no command is given.
#[derive(Parser)]
#[command(name = "ottla", version, args_conflicts_with_subcommands = true, after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: serve::Serve,
}

#[derive(Subcommand)]
enum Command {
    /// Run a node (the default).
    Serve(serve::Serve),
    /// Run a temporary cluster with the traffic of a small shop, to try the web console.
    Demo(ottla_demo::Demo),
    /// Format the log directories of a node, like kafka-storage.sh format.
    Format(format::Format),
    /// Repair damaged KRaft files of a stopped node, if its start asks for that.
    RepairMetadata(repair_metadata::RepairMetadata),
    /// Show the metadata of the log directories. For a running cluster, use 'ottla cluster info'.
    Info(info::Info),
    /// Generate a random id for a cluster or a directory.
    RandomUuid,
    /// Print the contents of log segments, indexes and snapshots, like kafka-dump-log.sh.
    DumpLog(dump_log::DumpLog),
    /// Check whether a node would start, and whether a running one can be reached.
    Check(check::Check),
    /// Convert a cluster that uses ZooKeeper to KRaft: check, rehearse, export and import.
    #[command(subcommand, after_help = ottla_zookeeper::EXAMPLES)]
    Zookeeper(ottla_zookeeper::Command),
    /// Collect the state of a cluster and of a node for a bug report.
    #[command(subcommand)]
    Debug(debug_bundle::Debug),
    /// Check whether the broker on this machine, or another one, responds to clients.
    Ready(ready::Ready),
    /// Run a temporary cluster with fault injection for a test suite, until standard input closes.
    TestCluster(test_cluster::TestCluster),
    /// Install Apache Kafka's command line tools as links to this program.
    InstallTools(kafka_names::InstallTools),
    /// Print the script that completes commands in a shell.
    Completion(completion::Completion),
    /// Complete a command. The scripts of `completion` call this.
    #[command(hide = true)]
    Complete(completion::Complete),
    /// Run a node in a pod of Strimzi (preview). The scripts of the image ottla:strimzi call this.
    #[command(hide = true, subcommand)]
    Strimzi(strimzi::Strimzi),
    /// Run the steps of a Job of the Helm chart.
    #[command(hide = true)]
    HelmHook(helm_hook::HelmHook),
    /// Write the man pages into a directory.
    Man(man::Man),
    /// Print the version.
    Version,
    #[command(flatten)]
    Cluster(ottla_commands::Command),
    /// Show the state of tiered storage (preview), check its objects, and restore topics from them.
    #[command(after_help = tier::EXAMPLES)]
    Tier(tier::Tier),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn misspelled_commands_are_not_taken_for_files() {
        let error = OnlyCommands::try_parse_from(["ottla", "tpic", "list"])
            .err()
            .expect("an error");
        assert!(error.to_string().contains("'topic'"), "{error}");
    }

    #[test]
    fn deletion_is_not_suggested() {
        let error = OnlyCommands::try_parse_from(["ottla", "topic", "delet-leaders"]).err();
        let error = error.map(|error| hide_delete_suggestion(error).to_string());
        assert!(error.is_some_and(|error| !error.contains("'delete'")));
    }

    #[test]
    fn serving_needs_no_subcommand() {
        let cli = Cli::try_parse_from(["ottla", "server.properties", "--override", "a=b"])
            .expect("parsed");
        assert!(cli.command.is_none());
        assert_eq!(cli.serve.overrides(), [("a".to_owned(), "b".to_owned())]);

        let cli = Cli::try_parse_from(["ottla"]).expect("parsed");
        assert!(cli.serve.file().is_none());
    }

    #[test]
    fn format_has_the_options_of_kafka_storage() {
        let words = "ottla format -t abc -c s.properties -s -g -r 4.3 -f group.version=1 \
                     --feature a=2 -S x";
        assert!(Cli::try_parse_from(words.split(' ')).is_ok());

        let both = "ottla format -t abc -c s.properties -s -N";
        assert!(
            Cli::try_parse_from(both.split(' ')).is_err(),
            "one kind of quorum at a time"
        );
    }

    #[test]
    fn connection_options_can_precede_the_command() {
        let parsed = |words: &str| parse(words.split(' ').map(str::to_owned).collect()).command;
        assert!(matches!(
            parsed("ottla -b host:1 -X a=b --profile=c topic list"),
            Some(Command::Cluster(_))
        ));
        assert!(matches!(
            parsed("ottla -b host:1 ready"),
            Some(Command::Ready(_))
        ));
        assert!(matches!(parsed("ottla version"), Some(Command::Version)));
    }
}
