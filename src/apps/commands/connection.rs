//! Connection options, the connection to the cluster, and the arguments shared by all
//! `ottla NOUN VERB` commands.
//!
//! The settings of the client come from one properties file, which is either named by `--config` or
//! belongs to a *profile*, and from `-X`. The file and the bootstrap brokers can be selected on the
//! command line or by environment variables. The command line takes precedence.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use ottla_client::{Client, ClientSettings, join};
use ottla_config::{ClientConfig, Scope};
use tokio::runtime::Builder;

use super::output::Output;
use super::{CommandError, profile};

/// Timeout of an operation including its retries, unless the configuration sets
/// `default.api.timeout.ms`. Kafka's tools wait for a minute, which is too long for interactive
/// use.
const API_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which the first connection is retried. It is short, because a refused connection
/// usually means a wrong address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

const BOOTSTRAP_SERVERS: &str = "bootstrap.servers";
const DEFAULT_BROKERS: &str = "localhost:9092";
const DEFAULT_PORT: u16 = 9092;

const BROKERS_VARIABLE: &str = "OTTLA_BROKERS";
const CONFIG_VARIABLE: &str = "OTTLA_CONFIG";
const PROFILE_VARIABLE: &str = "OTTLA_PROFILE";

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub struct Connection {
    /// Brokers to connect to first. The others are found through them. Default: bootstrap.servers
    /// of the profile or of the config file, or else localhost:9092. The default port is 9092.
    #[arg(
        short = 'b',
        long,
        visible_alias = "bootstrap-server",
        value_name = "HOST:PORT,...",
        env = BROKERS_VARIABLE,
        global = true
    )]
    brokers: Option<String>,
    /// Use the settings in ~/.config/ottla/NAME.properties, which has the format of --config.
    /// Default: default.properties, if it exists.
    #[arg(long, value_name = "NAME", env = PROFILE_VARIABLE, global = true)]
    profile: Option<String>,
    /// Properties file with the settings of the client, as for Kafka's tools.
    #[arg(
        long,
        visible_alias = "command-config",
        value_name = "FILE",
        env = CONFIG_VARIABLE,
        // clap's default path parser would reject an empty environment variable, which should count
        // as unset.
        value_parser = OsStringValueParser::new().map(PathBuf::from),
        global = true
    )]
    config: Option<PathBuf>,
    /// Set or override a setting of the client. Can be repeated. To log in: -X
    /// security.protocol=SASL_SSL -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=NAME -X
    /// sasl.password=SECRET. Other users of the machine can see arguments, so keep passwords in a
    /// profile.
    #[arg(
        short = 'X',
        long = "set",
        value_name = "KEY=VALUE",
        value_parser = key_value,
        global = true
    )]
    settings: Vec<(String, String)>,
}

impl Connection {
    /// Returns the settings of the client from the file and the command line.
    pub fn client_config(&self) -> Result<ClientConfig, CommandError> {
        self.refuse_setting_as_file()?;

        let file = self.settings_file()?;
        let environment = |name: &str| std::env::var(name).ok();
        Ok(ClientConfig::load(
            file.as_deref(),
            &self.settings,
            &environment,
        )?)
    }

    /// Returns the options with which a child process connects in the same way. It must inherit the
    /// environment.
    pub fn to_arguments(&self) -> Vec<OsString> {
        let mut arguments = Vec::new();
        let mut add = |option: &str, value: &OsStr| arguments.extend([option.into(), value.into()]);

        if let Argument::CommandLine(brokers) = self.brokers_argument() {
            add("--brokers", brokers.as_ref());
        }
        if let Argument::CommandLine(profile) = self.profile_argument() {
            add("--profile", profile.as_ref());
        }
        if let Argument::CommandLine(file) = self.config_argument() {
            add("--config", file.as_ref());
        }
        for (key, value) in &self.settings {
            add("--set", format!("{key}={value}").as_ref());
        }
        arguments
    }

    /// Fails for `--config key=value`. Kafka's tools use it for topic configs, but here `--config`
    /// names a properties file.
    fn refuse_setting_as_file(&self) -> Result<(), CommandError> {
        if let Some(file) = &self.config
            && !file.exists()
            && let Some(setting) = file.to_str()
            && setting.contains('=')
        {
            return Err(CommandError::Usage(format!(
                "--config is the properties file of the client, and there is no file \
                 {setting}.\nTo set a config of a topic, use -c {setting}"
            )));
        }
        Ok(())
    }

    /// Connects to the cluster. Warns of unknown settings.
    pub async fn connect(&self) -> Result<Client, CommandError> {
        self.connect_within(None).await
    }

    /// Like [`Self::connect`], but `timeout` overrides how long the connection is retried.
    async fn connect_within(&self, timeout: Option<Duration>) -> Result<Client, CommandError> {
        let config = self.client_config()?;
        for unknown in config.unknown_settings() {
            self.refuse_topic_config(&unknown.key)?;
            eprintln!("warning: {unknown}");
        }

        let brokers = with_default_port(self.bootstrap_brokers(&config));
        let mut settings = ClientSettings::new(&brokers, &config)?;
        let is_api_timeout_configured = config.get("default.api.timeout.ms").is_some();
        if !is_api_timeout_configured {
            settings.api_timeout = API_TIMEOUT;
        }

        let connect_timeout = match timeout {
            Some(timeout) => timeout,
            None if is_api_timeout_configured => settings.api_timeout,
            None => CONNECT_TIMEOUT,
        };
        Client::connect_within(settings, connect_timeout, |_| {})
            .await
            .map_err(CommandError::Bootstrap)
    }

    /// Fails if `--set` is given a topic config. Users of rpk may try this, because rpk's `--set`
    /// sets topic configs.
    fn refuse_topic_config(&self, key: &str) -> Result<(), CommandError> {
        match self.settings.iter().find(|(name, _)| name == key) {
            Some((_, value)) if ottla_config::find(Scope::Topic, key).is_some() => {
                Err(CommandError::Usage(format!(
                    "--set (-X) is for settings of the client, and {key} is a config of \
                     topics.\nTo set it with 'ottla topic create' or 'ottla topic alter', use -c \
                     {key}={value}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the properties file of the client: the config file, or that of the profile. If both
    /// are selected, the command line overrides the environment.
    fn settings_file(&self) -> Result<Option<PathBuf>, CommandError> {
        use Argument::{CommandLine, Environment, Missing};

        match (self.config_argument(), self.profile_argument()) {
            (Missing, Missing) => Ok(profile::find_default()),

            (CommandLine(file) | Environment(file), Missing) => Ok(Some(file.to_owned())),
            (Missing, CommandLine(name) | Environment(name)) => profile::find(name).map(Some),

            (CommandLine(file), Environment(_)) => Ok(Some(file.to_owned())),
            (Environment(_), CommandLine(name)) => profile::find(name).map(Some),

            (CommandLine(_), CommandLine(_)) | (Environment(_), Environment(_)) => {
                Err(CommandError::Usage(format!(
                    "a config file and a profile are selected; use either --config \
                     ({CONFIG_VARIABLE}) or --profile ({PROFILE_VARIABLE})"
                )))
            }
        }
    }

    /// Returns the bootstrap brokers. The first of these applies:
    ///
    /// 1. `--brokers`.
    /// 2. `bootstrap.servers`, if `--config` or `--profile` is on the command line.
    /// 3. `OTTLA_BROKERS`.
    /// 4. `bootstrap.servers`, or else the default.
    fn bootstrap_brokers<'a>(&'a self, config: &'a ClientConfig) -> &'a str {
        let is_file_on_command_line = self.config_argument().is_on_command_line()
            || self.profile_argument().is_on_command_line();

        match (self.brokers_argument(), config.get(BOOTSTRAP_SERVERS)) {
            (Argument::CommandLine(brokers), _) => brokers,
            (_, Some(configured)) if is_file_on_command_line => configured,
            (Argument::Environment(brokers), _) => brokers,
            (Argument::Missing, configured) => configured.unwrap_or(DEFAULT_BROKERS),
        }
    }

    fn brokers_argument(&self) -> Argument<'_, str> {
        Argument::new(self.brokers.as_deref(), BROKERS_VARIABLE)
    }

    fn config_argument(&self) -> Argument<'_, Path> {
        Argument::new(self.config.as_deref(), CONFIG_VARIABLE)
    }

    fn profile_argument(&self) -> Argument<'_, str> {
        Argument::new(self.profile.as_deref(), PROFILE_VARIABLE)
    }
}

/// The value and the source of an option that an environment variable can also set.
enum Argument<'a, T: ?Sized> {
    CommandLine(&'a T),
    Environment(&'a T),
    /// The option is not given, and the variable is unset or empty.
    Missing,
}

impl<'a, T: AsRef<OsStr> + ?Sized> Argument<'a, T> {
    /// Finds the source of a value that clap has parsed.
    ///
    /// clap stores both sources in the same field, so the value is compared with the variable. An
    /// option that repeats the value of the variable therefore counts as the variable.
    fn new(value: Option<&'a T>, variable: &str) -> Self {
        let Some(value) = value else {
            return Self::Missing;
        };

        let text = OsStr::new(value);
        let equals_variable = std::env::var_os(variable).as_deref() == Some(text);
        if !equals_variable {
            Self::CommandLine(value)
        } else if text.is_empty() {
            Self::Missing
        } else {
            Self::Environment(value)
        }
    }

    fn is_on_command_line(&self) -> bool {
        matches!(self, Self::CommandLine(_))
    }
}

/// Adds Kafka's default port to the addresses without one. A number alone is a port without a host,
/// and stays invalid.
pub fn with_default_port(brokers: &str) -> String {
    let complete = |address: &str| {
        // The colons within the brackets of an IPv6 address do not start a port.
        let has_port = address.contains(':') && !address.ends_with(']');
        if has_port || address.bytes().all(|byte| byte.is_ascii_digit()) {
            address.to_owned()
        } else {
            format!("{address}:{DEFAULT_PORT}")
        }
    };

    join(brokers.split(',').map(str::trim).map(complete), ",")
}

/// Arguments of a noun, such as `ottla topic`: a verb, and the options that all verbs have.
#[derive(Args)]
pub struct Noun<V: Subcommand> {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    pub verb: V,
}

/// Subcommands of a noun, such as `list` and `create` for `ottla topic`.
pub trait Verbs: Subcommand {
    /// Returns the time to wait for the first broker, if the verb waits for a cluster that is
    /// starting.
    fn connect_timeout(&self) -> Option<Duration> {
        None
    }

    /// Runs the verb with a client that is already connected.
    fn run(self, client: &Client, output: Output)
    -> impl Future<Output = Result<(), CommandError>>;
}

impl<V: Verbs> Noun<V> {
    /// Connects to the cluster and runs the verb.
    pub fn run(self) -> Result<(), CommandError> {
        block_on(async {
            let timeout = self.verb.connect_timeout();
            let client = self.connection.connect_within(timeout).await?;
            self.verb.run(&client, self.output).await
        })
    }
}

/// Runs the asynchronous part of a command. A second thread sends and receives records while the
/// command reads its input or prints.
pub fn block_on<T>(work: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;

    // Pass the future as a trait object, so that `block_on` is not monomorphized for each command.
    let work: Pin<&mut dyn Future<Output = _>> = pin!(work);
    let result = runtime.block_on(work);

    // Do not wait for requests in flight.
    runtime.shutdown_background();
    result
}

/// Parses `KEY=VALUE`.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_without_a_port_get_the_default() {
        assert_eq!(
            with_default_port("a, b:1,[::1],[::1]:2,9092,"),
            "a:9092,b:1,[::1]:9092,[::1]:2,9092,"
        );
    }
}
