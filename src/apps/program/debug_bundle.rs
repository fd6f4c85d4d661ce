//! `ottla debug bundle`: one archive with the state of a cluster and of the local node, for a bug
//! report.
//!
//! Each file is the output of a command that only reads. The commands run as child processes with a
//! time limit, so the bundle is also written while nodes are down or hang. No command prints
//! records, and all their output passes [`without_secrets`].

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use ottla_commands::{Connection, block_on};
use ottla_config::sasl::oauth::WebLocation;
use ottla_config::{Address, ConsoleSettings, properties, shown_broker_value, without_secrets};
use ottla_offline::config::{load_for_tool, local_host};
use ottla_peers::http_client::HttpClient;
use ottla_startup::SERVER_LOG;

/// The commands for the cluster. Each gives its name to a file.
const CLUSTER_COMMANDS: [&str; 11] = [
    "cluster info",
    "cluster brokers",
    "cluster quorum",
    "cluster features",
    "cluster health",
    "topic list",
    "group list",
    "client refusals",
    "log-dirs",
    "reassign status",
    "config get broker/default",
];
const JOURNAL: &str =
    "journalctl --quiet --lines 10000 --unit ottla* --unit *kafka* --unit confluent-*";
const COMMAND_TIME_MAX: Duration = Duration::from_secs(60);
const CONCURRENT_COMMANDS_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Of a longer log or output, the bundle has the end.
const TEXT_BYTES_MAX: u64 = 16 << 20;
const SERVER_LOGS_MAX: usize = 6;
const METRICS_BYTES_MAX: usize = 256 << 20;

#[derive(clap::Subcommand)]
pub(super) enum Debug {
    /// Collect versions, settings, health, metrics and recent logs in one archive for a bug report.
    #[command(after_help = "\
Example, on the machine of a node, and with the address of a broker that runs:
  ottla debug bundle --node /etc/kafka/server.properties --brokers broker-2:9092

The archive has no records and no secrets, but it names your hosts, topics, groups and users. Its \
file contents.txt says
what could not be collected.")]
    Bundle(Bundle),
}

#[derive(clap::Args)]
pub(super) struct Bundle {
    /// The archive to create. It must not exist.
    #[arg(long, value_name = "FILE", default_value = "ottla-bundle.tar.gz")]
    output: PathBuf,
    /// Configuration of a node on this machine. Adds its settings, its check and its metrics.
    #[arg(long, value_name = "server.properties")]
    node: Option<PathBuf>,
    /// A log file of a node. Can be repeated. Default: the latest server logs in LOG_DIR, or else
    /// the journal of the services of Ottla and Apache Kafka.
    #[arg(long, value_name = "FILE")]
    log: Vec<PathBuf>,
    /// Address of the Prometheus metrics of another node. Can be repeated.
    #[arg(long, value_name = "URL")]
    metrics: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

/// A file of the bundle.
struct Entry {
    name: String,
    text: String,
    /// Why the text is missing or may be incomplete.
    problem: Option<String>,
}

pub(super) fn run(Debug::Bundle(bundle): &Debug) -> ExitCode {
    match bundle.write() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

impl Bundle {
    fn write(&self) -> Result<()> {
        let path = self.output.display();
        let program = std::env::current_exe().context("failed to find this program")?;
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(0o600);
        let file = file
            .open(&self.output)
            .with_context(|| format!("failed to create {path}"))?;

        let mut entries = self.cluster_entries(&program);
        entries.extend(self.node_entries(&program));
        entries.extend(self.log_entries());
        entries.extend(self.metrics_entries());

        let contents = table_of_contents(&entries);
        print!("{contents}");
        entries.push(Entry::new("contents.txt", Ok(contents)));
        write_archive(file, &entries).with_context(|| format!("failed to write {path}"))?;

        println!(
            "Wrote {path}. It names your hosts, topics and users: read it before you publish it."
        );
        Ok(())
    }

    fn cluster_entries(&self, program: &Path) -> Vec<Entry> {
        let connection = self.connection.to_arguments();
        let command = |words: &str| {
            let name = words.replace([' ', '/'], "-") + ".txt";
            (name, command_line(program, words, &connection))
        };

        let mut entries = run_all(CLUSTER_COMMANDS.map(command));
        let brokers = broker_ids(&entries);
        let configs = brokers.iter().map(|id| format!("config get broker/{id}"));
        entries.extend(run_all(configs.map(|words| command(&words))));
        entries
    }

    fn node_entries(&self, program: &Path) -> Vec<Entry> {
        let mut commands = vec![
            ("version.txt", command_line(program, "version", &[])),
            ("system.txt", command_line(Path::new("uname"), "-a", &[])),
        ];
        let mut entries = Vec::new();

        if let Some(path) = &self.node {
            let check = command_line(program, "check", &[path.into()]);
            commands.push(("check.txt", check));
            entries.push(Entry::new("server.properties", public_settings(path)));
        }

        let commands = commands.into_iter();
        entries.extend(run_all(commands.map(|(name, line)| (name.into(), line))));
        entries
    }

    fn log_entries(&self) -> Vec<Entry> {
        let mut paths = self.log.clone();
        if paths.is_empty() {
            let directory = std::env::var_os("LOG_DIR").filter(|value| !value.is_empty());
            paths = directory.map(latest_server_logs).unwrap_or_default();
        }
        if paths.is_empty() {
            let journal = JOURNAL.split(' ').map(OsString::from).collect();
            return run_all([("journal.log".to_owned(), journal)]);
        }

        let read = |(path, number): (&PathBuf, u32)| {
            let text = File::open(path).and_then(read_end);
            let text = text.with_context(|| path.display().to_string());
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            Entry::new(&format!("log{number}-{name}"), text)
        };
        paths.iter().zip(1..).map(read).collect()
    }

    fn metrics_entries(&self) -> Vec<Entry> {
        let local = self.node.as_deref().and_then(local_metrics_url);
        let urls: Vec<&String> = local.iter().chain(&self.metrics).collect();
        if urls.is_empty() {
            let why = anyhow::anyhow!("no address is known; use --metrics, or --node");
            return vec![Entry::new("metrics.txt", Err(why))];
        }

        let read = |(url, number): (&String, u32)| {
            Entry::new(&format!("metrics{number}.txt"), read_metrics(url))
        };
        urls.into_iter().zip(1..).map(read).collect()
    }
}

impl Entry {
    fn new(name: &str, text: Result<String>) -> Self {
        let (text, problem) = match text {
            Ok(text) => (text, None),
            Err(error) => (String::new(), Some(without_secrets(&format!("{error:#}")))),
        };
        let name = name.to_owned();
        Self {
            name,
            text,
            problem,
        }
    }
}

fn command_line(program: &Path, words: &str, more: &[OsString]) -> Vec<OsString> {
    let mut line = vec![program.into()];
    line.extend(words.split(' ').map(OsString::from));
    line.extend_from_slice(more);
    line
}

/// Runs command lines concurrently, and returns the output of each under the name that it has.
fn run_all(commands: impl IntoIterator<Item = (String, Vec<OsString>)>) -> Vec<Entry> {
    let commands: Vec<_> = commands.into_iter().collect();
    let mut entries = Vec::new();

    for commands in commands.chunks(CONCURRENT_COMMANDS_MAX) {
        let deadline = Instant::now() + COMMAND_TIME_MAX;
        let started: Vec<_> = commands.iter().map(|(_, line)| start(line)).collect();

        for ((name, _), started) in commands.iter().zip(started) {
            let result = started.and_then(|(child, output)| finish(child, output, deadline));
            entries.push(match result {
                Ok((text, problem)) => Entry {
                    problem,
                    ..Entry::new(name, Ok(text))
                },
                Err(error) => Entry::new(name, Err(error.into())),
            });
        }
    }
    entries
}

/// Starts a command. Returns it with the temporary file that receives its output and its errors.
fn start(line: &[OsString]) -> io::Result<(Child, File)> {
    let (program, arguments) = line.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let output = tempfile::tempfile()?;

    let child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?)
        .spawn()?;
    Ok((child, output))
}

/// Waits for a command, and kills it at `deadline`. Returns its output, and how it has failed.
fn finish(
    mut child: Child,
    output: File,
    deadline: Instant,
) -> io::Result<(String, Option<String>)> {
    let problem = loop {
        match child.try_wait()? {
            Some(status) if status.success() => break None,
            Some(status) => break Some(format!("the command reports a problem ({status})")),
            None if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            None => {
                child.kill()?;
                child.wait()?;
                break Some("the command has timed out".to_owned());
            }
        }
    };

    Ok((read_end(output)?, problem))
}

/// Returns the complete lines at the end of a file, without secrets.
fn read_end(mut file: File) -> io::Result<String> {
    let start = file.metadata()?.len().saturating_sub(TEXT_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;

    // A partial line may have lost the name that identifies a secret.
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines();
    let mut result = String::new();
    if start > 0 {
        lines.next();
        result += &format!("[the first {start} bytes are omitted]\n");
    }

    result.extend(lines.map(|line| without_secrets(line) + "\n"));
    Ok(result)
}

/// Returns `server.log` and its predecessors, the oldest first. A crash may precede a rotation.
fn latest_server_logs(directory: OsString) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut logs: Vec<_> = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(SERVER_LOG))
        .filter(|entry| entry.path().extension().is_none_or(|suffix| suffix != "gz"))
        .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
        .collect();
    logs.sort();

    let skipped = logs.len().saturating_sub(SERVER_LOGS_MAX);
    logs.into_iter()
        .skip(skipped)
        .map(|(_, path)| path)
        .collect()
}

/// Returns the ids in the table of `ottla cluster brokers`.
fn broker_ids(entries: &[Entry]) -> Vec<i32> {
    let table = entries
        .iter()
        .filter(|entry| entry.name == "cluster-brokers.txt");
    let rows = table.flat_map(|entry| entry.text.lines());
    rows.filter_map(|row| row.split_whitespace().next()?.parse().ok())
        .collect()
}

/// Returns the settings of a node without comments. Hides passwords and the values of unknown
/// settings, and omits a line that may be a part of a secret.
fn public_settings(path: &Path) -> Result<String> {
    let bytes = std::fs::read(path).with_context(|| path.display().to_string())?;
    let entries = properties::parse(&properties::latin1(&bytes))?;

    // After a missing backslash, each line of a private key or a JAAS entry looks like a setting.
    let is_name = |key: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        key.contains('.') && key.chars().all(is_allowed)
            || ottla_config::find(ottla_config::Scope::Broker, key).is_some()
    };

    let line = |entry: &properties::Property| {
        if is_name(&entry.key) {
            let value = shown_broker_value(&entry.key, &entry.value);
            format!("{}={value}\n", entry.key)
        } else {
            format!("# line {} is hidden\n", entry.line)
        }
    };
    Ok(entries.iter().map(line).collect())
}

fn local_metrics_url(config: &Path) -> Option<String> {
    let (config, _) = load_for_tool(Some(config)).ok()?;
    let settings = ConsoleSettings::of(&config);
    let mut addresses = settings.metrics_listeners.iter().chain(&settings.listeners);

    let Address { host, port } = addresses.next()?.clone();
    let host = local_host(&host).to_owned();
    Some(format!("http://{}/metrics", Address { host, port }))
}

fn read_metrics(url: &str) -> Result<String> {
    let location = WebLocation {
        url: url.to_owned(),
        tls: None,
        connect_ms_max: None,
        read_ms_max: None,
    };
    let http = HttpClient::open("--metrics", location)?;

    let page = block_on(async { Ok(http.get_up_to(METRICS_BYTES_MAX).await) })
        .map_err(|error| anyhow::anyhow!("{error}"))?
        .with_context(|| http.shown_url())?;
    let page = String::from_utf8_lossy(&page);
    Ok(format!("# {}\n{page}", http.shown_url()))
}

fn table_of_contents(entries: &[Entry]) -> String {
    let line = |entry: &Entry| {
        let state = match &entry.problem {
            Some(problem) => problem,
            None if entry.text.is_empty() => "empty",
            None => "complete",
        };
        format!("{:<32} {state}\n", entry.name)
    };
    entries.iter().map(line).collect()
}

fn write_archive(file: File, entries: &[Entry]) -> io::Result<()> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));

    for entry in entries.iter().filter(|entry| !entry.text.is_empty()) {
        let mut header = tar::Header::new_gnu();
        header.set_size(entry.text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(now.as_secs());

        let path = Path::new("ottla-bundle").join(&entry.name);
        archive.append_data(&mut header, path, entry.text.as_bytes())?;
    }

    archive.into_inner()?.finish()?.sync_all()
}
