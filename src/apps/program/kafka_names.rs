//! Apache Kafka's names for the tools: `kafka-topics.sh ...` as a link to this program, or
//! `ottla kafka-topics ...`.
//!
//! Most tools are clients and are implemented in `ottla_tools`. The ones here start, stop and
//! prepare a node, or read its files, and correspond to Ottla's own commands.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::{server_stop, write_errors};

/// Kafka tools that are aliases of Ottla commands, with the words that replace their name.
/// `kafka-storage` needs none, because its first argument is already the command.
const COMMANDS: &[(&str, &[&str])] = &[
    ("kafka-dump-log", &["dump-log"]),
    (SERVER_START, &["serve"]),
    (STORAGE, &[]),
];
const STORAGE: &str = "kafka-storage";
/// Commands of `kafka-storage`, which are also commands of Ottla.
const STORAGE_COMMANDS: &[&str] = &["format", "info", "random-uuid", "--help", "-h"];
const SERVER_START: &str = "kafka-server-start";
const SERVER_STOP: &str = "kafka-server-stop";
/// Tools that must leave their group when the reader of their output closes the pipe, so SIGPIPE
/// must not end them.
const CONSUMERS: &[&str] = &[
    "kafka-console-consumer",
    "kafka-console-share-consumer",
    "kafka-verifiable-consumer",
];

/// How the program was called.
pub(super) enum Called {
    /// As one of Apache Kafka's tools. The tool has already run and returned this exit code.
    Tool(ExitCode),
    /// As an Ottla command, which the caller must run with these arguments.
    Command(Vec<String>),
}

/// Runs the tool that the program's name or its first argument names.
pub(super) fn run(arguments: Vec<String>) -> Called {
    let Some((tool, rest)) = tool_and_arguments(&arguments) else {
        return Called::Command(arguments);
    };

    let is_storage_command = |command: &String| STORAGE_COMMANDS.contains(&command.as_str());
    if tool == STORAGE && !rest.first().is_some_and(is_storage_command) {
        // Reject the call, because `ottla` without a subcommand would start a node.
        eprintln!(
            "{STORAGE}: the first argument must be one of {}",
            STORAGE_COMMANDS.join(", ")
        );
        return Called::Tool(ExitCode::FAILURE);
    }

    if let Some(mut command) = expand_alias(tool, rest) {
        // LOG_DIR is a common name, so it only has Kafka's meaning under the name of Kafka's
        // script.
        let log_dir = std::env::var("LOG_DIR").unwrap_or_default();
        if tool == SERVER_START && !log_dir.is_empty() {
            command.insert(2, format!("--log-files={log_dir}"));
        }
        return Called::Command(command);
    }
    if tool == SERVER_STOP {
        return Called::Tool(server_stop::run(rest));
    }
    Called::Tool(run_client_tool(tool, rest))
}

/// Runs a tool of `ottla_tools`, and returns its exit code.
fn run_client_tool(tool: &str, arguments: &[String]) -> ExitCode {
    write_errors::report_without_stack_trace();
    if !CONSUMERS.contains(&tool) {
        write_errors::end_at_closed_pipe();
    }

    let Some(code) = ottla_tools::run(tool, arguments) else {
        eprintln!(
            "{tool}: Ottla does not have this tool; `ottla install-tools --list` prints those \
             that it has"
        );
        return ExitCode::FAILURE;
    };
    code
}

/// Returns the Ottla command line that [`run`] would select for `arguments`, without running a
/// tool. Returns `None` if they call a tool that is not an alias of an Ottla command.
pub(super) fn to_command(arguments: &[String]) -> Option<Vec<String>> {
    match tool_and_arguments(arguments) {
        Some((tool, rest)) => expand_alias(tool, rest),
        // The arguments name no Kafka tool, so they already are an Ottla command line.
        None => Some(arguments.to_vec()),
    }
}

/// Returns the Ottla command line for a tool and its arguments, if the tool is in [`COMMANDS`].
fn expand_alias(tool: &str, rest: &[String]) -> Option<Vec<String>> {
    let (_, command) = COMMANDS.iter().find(|(name, _)| *name == tool)?;
    let mut words = vec!["ottla".to_owned()];
    words.extend(command.iter().copied().map(str::to_owned));
    words.extend_from_slice(rest);

    if tool == STORAGE && rest.first().is_some_and(|command| command == "format") {
        // Kafka's tool prints the initial metadata records, which `ottla format` does only with
        // this option. It goes after `ottla format`.
        words.insert(2, "--print-bootstrap-metadata".to_owned());
    }
    Some(words)
}

/// Returns the name of the Kafka tool and the arguments that follow it, if the program's name or
/// its first argument names a tool.
fn tool_and_arguments(arguments: &[String]) -> Option<(&str, &[String])> {
    // A name with a dot is not a tool but a configuration file, such as kafka-1.properties.
    let is_tool = |argument: &String| {
        let name = tool_name(argument);
        name.starts_with("kafka-") && !name.contains('.')
    };

    // The first two arguments are the name of the program, which may be a link, and the command.
    let index = arguments.iter().take(2).position(is_tool)?;
    let tool = tool_name(arguments.get(index)?);
    let rest = arguments.get(index + 1..)?;
    Some((tool, rest))
}

/// Removes the directory and `.sh`.
fn tool_name(text: &str) -> &str {
    let name = text.rsplit('/').next().unwrap_or(text);
    name.strip_suffix(".sh").unwrap_or(name)
}

/// Returns the sorted names of all supported tools, without `.sh`.
fn names() -> Vec<&'static str> {
    let commands = COMMANDS.iter().map(|(name, _)| *name);
    let mut names: Vec<_> = ottla_tools::names()
        .chain(commands)
        .chain([SERVER_STOP])
        .collect();
    names.sort_unstable();
    names
}

#[derive(clap::Args)]
pub(super) struct InstallTools {
    /// Directory for the links, for example /usr/local/bin.
    #[arg(required_unless_present = "list")]
    directory: Option<PathBuf>,
    /// Only print the names of the tools.
    #[arg(long)]
    list: bool,
}

/// Creates two links for each tool, with and without `.sh`. Existing files are kept, unless they
/// are links to another version of this program.
pub(super) fn install(arguments: &InstallTools) -> ExitCode {
    let names = names();
    if arguments.list {
        for name in names {
            println!("{name}");
        }
        return ExitCode::SUCCESS;
    }
    let Some(directory) = &arguments.directory else {
        // Clap requires the directory unless `--list` is given.
        return ExitCode::FAILURE;
    };

    let paths: Vec<PathBuf> = names
        .iter()
        .flat_map(|name| [directory.join(name), directory.join(format!("{name}.sh"))])
        .collect();

    let installed = std::env::current_exe().and_then(|program| link_all(&paths, &program));
    match installed {
        Ok(()) => {
            println!("installed {} tools in {}", names.len(), directory.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Creates a symlink to the program at each path. Creates none if any path is taken by an unrelated
/// file.
fn link_all(paths: &[PathBuf], program: &Path) -> io::Result<()> {
    let unrelated = paths
        .iter()
        .find(|path| path.symlink_metadata().is_ok() && !is_link_to(path, program));
    if let Some(path) = unrelated {
        let path = path.display();
        return Err(io::Error::other(format!(
            "{path} exists. Remove the file, or select another directory. Nothing was installed"
        )));
    }

    for path in paths {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        if is_link_to(path, program) {
            fs::remove_file(path)?;
        }

        let with_path =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        symlink(program, path).map_err(with_path)?;
    }

    Ok(())
}

/// Returns whether `path` is a symlink to a file with the name of `program`, in any directory.
fn is_link_to(path: &Path, program: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.file_name() == program.file_name())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> Vec<String> {
        match run(line.split(' ').map(str::to_owned).collect()) {
            Called::Command(arguments) => arguments,
            Called::Tool(_) => panic!("{line}: ran a tool"),
        }
    }

    #[test]
    fn tools_for_nodes_are_commands() {
        assert_eq!(
            command("/opt/kafka/bin/kafka-server-start.sh a.properties"),
            ["ottla", "serve", "a.properties"]
        );
        assert_eq!(
            command("ottla kafka-storage random-uuid"),
            ["ottla", "random-uuid"]
        );

        let file = "/etc/kafka-1.properties";
        assert_eq!(command(&format!("ottla {file}")), ["ottla", file]);
    }

    #[test]
    fn other_files_prevent_the_installation() {
        let directory = tempfile::tempdir().expect("a directory");
        let paths = [
            directory.path().join("kafka-acls"),
            directory.path().join("kafka-topics"),
        ];
        let program = Path::new("/usr/bin/ottla");

        fs::write(&paths[1], "").expect("written");
        assert!(link_all(&paths, program).is_err() && !paths[0].is_symlink());

        fs::remove_file(&paths[1]).expect("removed");
        for _ in 0..2 {
            assert!(link_all(&paths, program).is_ok() && paths[0].is_symlink());
        }
    }

    #[test]
    fn kafka_storage_does_not_start_a_node() {
        for line in [
            "kafka-storage.sh",
            "ottla kafka-storage --config a.properties",
        ] {
            let called = run(line.split(' ').map(str::to_owned).collect());
            assert!(matches!(called, Called::Tool(_)), "{line}");
        }
    }
}
