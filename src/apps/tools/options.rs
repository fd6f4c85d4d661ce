//! Command line options, parsed like Apache Kafka's tools do: `--name value` and `--name=value`,
//! with one or two dashes, in any order. Options cannot be abbreviated.
//!
//! The options of a tool are a table, which is also its usage text:
//!
//! ```text
//! --list              List the topics.
//! --topic <TOPIC>     Name of the topic.
//! --state [STATE]     An option whose value can be left out.
//! --id|-i <ID>        An option with a second name.
//! --subject <TOPIC>   Deprecated name of --topic.
//! ```
//!
//! A deprecated option is stored under the name of its replacement. [`Options::deprecated`] returns
//! both names, so that the tool can print a warning.
//!
//! In the table of a tool with subcommands, a line without dashes defines a subcommand. The options
//! below it, up to the next such line, belong to that subcommand.

use std::fmt::Write as _;
use std::iter::Peekable;
use std::slice;

use ottla_client::join;

use super::Stop;

const HELP: &str = "--help  Print usage information.";
/// Tools with subcommands also accept `-h`.
const COMMAND_HELP: &str = "--help|-h  Print usage information.";
const VERSION: &str = "--version  Print the version of Apache Kafka that this tool corresponds to.";

/// One line of an option table. It defines an option or a subcommand.
#[derive(Clone, Debug)]
struct Entry {
    /// The first column, such as `--topic <TOPIC>`.
    usage: &'static str,
    name: &'static str,
    /// The second name, such as `i` in `--id|-i`.
    alias: Option<&'static str>,
    argument: Argument,
    /// Name of the option that replaces a deprecated one.
    replacement: Option<&'static str>,
    help: String,
}

/// Whether an option takes a value: `--list`, `--topic <TOPIC>` or `--state [STATE]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Argument {
    None,
    Required,
    Optional,
}

impl Entry {
    /// Parses a table. The columns are separated by two or more spaces, and lines with an empty
    /// first column continue the previous one.
    fn parse_table(table: &'static str) -> Vec<Self> {
        let mut entries: Vec<Self> = Vec::new();
        for line in table.lines() {
            let Some((usage, help)) = line.split_once("  ") else {
                debug_assert!(false, "option without a description: {line}");
                continue;
            };

            let is_continuation = usage.is_empty();
            if is_continuation && let Some(previous) = entries.last_mut() {
                previous.help += &format!("\n{line}");
            } else {
                entries.push(Self::new(usage, help.trim_start()));
            }
        }
        entries
    }

    /// Returns the entries of all `tables`, followed by those of the `built_in` tables.
    fn parse_tables(tables: &[&'static str], built_in: &[&'static str]) -> Vec<Self> {
        let mut entries = Vec::new();
        for &table in tables.iter().chain(built_in) {
            entries.extend(Self::parse_table(table));
        }
        entries
    }

    fn new(usage: &'static str, help: &'static str) -> Self {
        let (names, argument) = usage.split_once(' ').unwrap_or((usage, ""));
        let (name, alias) = match names.split_once('|') {
            Some((name, alias)) => (name, Some(alias.trim_start_matches('-'))),
            None => (names, None),
        };
        let argument = match argument.chars().next() {
            None => Argument::None,
            Some('[') => Argument::Optional,
            Some(_) => Argument::Required,
        };
        let replacement = help
            .strip_prefix("Deprecated name of --")
            .and_then(|name| name.strip_suffix('.'));

        Self {
            usage,
            name: name.trim_start_matches('-'),
            alias,
            argument,
            replacement,
            help: help.to_owned(),
        }
    }

    fn is_command(&self) -> bool {
        !self.usage.starts_with('-')
    }
}

/// A subcommand, and the options that follow it in its table.
struct Subcommand {
    name: &'static str,
    help: String,
    options: Vec<Entry>,
}

impl Subcommand {
    /// Parses a table that begins with a subcommand.
    fn parse_table(table: &'static str) -> Vec<Self> {
        let mut subcommands: Vec<Self> = Vec::new();
        for entry in Entry::parse_table(table) {
            if entry.is_command() {
                subcommands.push(Self {
                    name: entry.name,
                    help: entry.help,
                    options: Vec::new(),
                });
            } else if let Some(subcommand) = subcommands.last_mut() {
                subcommand.options.push(entry);
            }
        }
        subcommands
    }
}

/// Parsed command line.
#[derive(Debug)]
pub struct Options {
    /// Description of the tool for the usage text.
    description: String,
    definitions: Vec<Entry>,
    /// Options in the order of the command line. An option without an argument has no value.
    given: Vec<(&'static str, Option<String>)>,
    /// Deprecated names in the command line.
    deprecated_names: Vec<&'static str>,
    /// Arguments that are neither options nor their values.
    pub rest: Vec<String>,
}

impl Options {
    /// Parses the arguments. Returns a [`Stop`] if there are no arguments, or if `--help` or
    /// `--version` is given.
    pub fn parse(
        description: &str,
        tables: &[&'static str],
        arguments: &[String],
    ) -> Result<Self, Stop> {
        let definitions = Entry::parse_tables(tables, &[HELP, VERSION]);
        let mut options = Self::new(description, definitions);

        // Most of Kafka's tools treat an empty command line and `--help` as usage errors. There is
        // no mistake to name in these cases, so the message is the description of the tool.
        if arguments.is_empty() {
            return Err(options.usage(description));
        }

        options.read(arguments)?;
        if options.has("help") {
            return Err(options.usage(description));
        }
        if options.has("version") {
            return Err(Stop::Version);
        }
        Ok(options)
    }

    /// Like [`Self::parse`], for tools that exit with code 0 after printing the usage for `--help`
    /// or an empty command line.
    pub fn parse_or_help(
        description: &str,
        tables: &[&'static str],
        arguments: &[String],
    ) -> Result<Self, Stop> {
        let is_help = |argument: &String| argument == "--help" || argument == "-h";
        let wants_help = arguments.is_empty() || arguments.iter().any(is_help);

        match Self::parse(description, tables, arguments) {
            Err(Stop::Usage { usage, .. }) if wants_help => Err(Stop::Help(usage)),
            parsed => parsed,
        }
    }

    /// Parses the arguments of a tool with subcommands, and returns the subcommand and its options.
    /// In the `commands` table, each subcommand is followed by its options. `shared` contains the
    /// options common to all subcommands. These tools print the usage to standard output if
    /// `--help` is given.
    pub fn parse_command(
        description: &str,
        commands: &'static str,
        shared: &[&'static str],
        arguments: &[String],
    ) -> Result<(&'static str, Self), Stop> {
        let subcommands = Subcommand::parse_table(commands);
        let shared_options = Entry::parse_tables(shared, &[COMMAND_HELP]);

        // Options can precede the subcommand, so the arguments are first read with the options of
        // all subcommands.
        let description = describe_with_subcommands(description, &subcommands);
        let mut options = Self::new(&description, all_options(&shared_options, &subcommands));
        options.read(arguments)?;
        if options.has("help") {
            return Err(Stop::Help(options.usage_text()));
        }

        // Now that the subcommand is known, reject the options that belong only to other ones.
        let subcommand = options.take_subcommand(&subcommands)?;
        for &(name, _) in &options.given {
            if !defines(&shared_options, name) && !defines(&subcommand.options, name) {
                return Err(options.usage(format!("unrecognized arguments: '--{name}'")));
            }
        }

        Ok((subcommand.name, options))
    }

    /// Removes the first argument from [`Self::rest`], and returns the subcommand that it names.
    fn take_subcommand<'a>(
        &mut self,
        subcommands: &'a [Subcommand],
    ) -> Result<&'a Subcommand, Stop> {
        if self.rest.is_empty() {
            return Err(self.usage("too few arguments"));
        }

        let name = self.rest.remove(0);
        subcommands
            .iter()
            .find(|subcommand| subcommand.name == name)
            .ok_or_else(|| self.usage(format!("invalid choice: '{name}'")))
    }

    fn new(description: &str, definitions: Vec<Entry>) -> Self {
        Self {
            description: description.to_owned(),
            definitions,
            given: Vec::new(),
            deprecated_names: Vec::new(),
            rest: Vec::new(),
        }
    }

    /// Sorts the arguments into options and [`Self::rest`]. `--` ends the options.
    fn read(&mut self, arguments: &[String]) -> Result<(), Stop> {
        let mut arguments = arguments.iter().peekable();
        while let Some(argument) = arguments.next() {
            if argument == "--" {
                self.rest.extend(arguments.cloned());
                break;
            }

            match option_name(argument) {
                Some(option) => self.read_option(option, &mut arguments)?,
                None => self.rest.push(argument.clone()),
            }
        }
        Ok(())
    }

    /// Reads an option of the form `name` or `name=value`. The first form can take its value from
    /// the `following` arguments.
    fn read_option(
        &mut self,
        text: &str,
        following: &mut Peekable<slice::Iter<'_, String>>,
    ) -> Result<(), Stop> {
        let (given_name, inline_value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        let option = self.definition(given_name)?;
        let name = option.replacement.unwrap_or(option.name);

        let value = match option.argument {
            Argument::None => None,
            Argument::Required | Argument::Optional if inline_value.is_some() => inline_value,
            Argument::Required => match following.next() {
                Some(value) => Some(value.clone()),
                None => return Err(self.usage(format!("Option {name} requires an argument"))),
            },
            // The next argument is the value, unless it looks like an option.
            Argument::Optional => following
                .next_if(|next| option_name(next).is_none())
                .cloned(),
        };

        let is_deprecated = option.replacement.is_some();
        self.check_same_spelling(name, is_deprecated)?;
        if is_deprecated {
            self.deprecated_names.push(option.name);
        }
        self.given.push((name, value));
        Ok(())
    }

    /// Fails if the option `name` is given under both its current and its deprecated name.
    /// `is_deprecated` tells which of them the argument that is being read uses.
    fn check_same_spelling(&self, name: &str, is_deprecated: bool) -> Result<(), Stop> {
        let is_first_use = !self.has(name);
        if is_first_use {
            return Ok(());
        }

        let earlier_use_is_deprecated = self.deprecated().any(|(_old, new)| new == name);
        if is_deprecated != earlier_use_is_deprecated {
            return Err(self.usage(format!(
                "--{name} and its deprecated name exclude each other."
            )));
        }
        Ok(())
    }

    /// Looks up an option by its name or alias.
    fn definition(&self, name: &str) -> Result<&Entry, Stop> {
        self.definitions
            .iter()
            .find(|option| option.name == name || option.alias == Some(name))
            .ok_or_else(|| {
                let advice = match name {
                    "zookeeper" => ". Use --bootstrap-server HOST:PORT with a broker's address.",
                    _ => "",
                };
                self.usage(format!("{name} is not a recognized option{advice}"))
            })
    }

    /// Returns the deprecated options in the command line, with their new names, in the order of
    /// the tables.
    pub fn deprecated(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.definitions
            .iter()
            .filter(|option| self.deprecated_names.contains(&option.name))
            .filter_map(|option| Some((option.name, option.replacement?)))
    }

    /// Prints a warning for each deprecated option, in the wording that most of Kafka's tools use.
    pub fn warn_deprecated(&self) {
        for (old, new) in self.deprecated() {
            println!(
                "Option --{old} has been deprecated and will be removed in a future version. Use \
                 --{new} instead."
            );
        }
    }

    /// Returns the options and their values in the order of the command line.
    pub fn given(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        self.given
            .iter()
            .map(|(name, value)| (*name, value.as_deref()))
    }

    pub fn has(&self, name: &str) -> bool {
        self.given.iter().any(|(given, _)| *given == name)
    }

    /// Returns the value of an option, or its first value if the option is repeated.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.values(name).next()
    }

    /// Returns all values of an option that can be repeated.
    pub fn values<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.given
            .iter()
            .filter(move |(given, _)| *given == name)
            .filter_map(|(_, value)| value.as_deref())
    }

    /// Returns the value as a number. `None` if the option is not given.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, Stop> {
        self.value(name)
            .map(|value| self.parse_number(name, value))
            .transpose()
    }

    fn parse_number<T: std::str::FromStr>(&self, name: &str, value: &str) -> Result<T, Stop> {
        let invalid = |_| self.usage(format!("Cannot parse argument '{value}' of option {name}"));
        value.parse().map_err(invalid)
    }

    /// Returns the value of an option, or a usage error if it has none.
    pub fn required(&self, name: &str) -> Result<&str, Stop> {
        let missing = || self.usage(format!("Missing required argument \"[{name}]\""));
        self.value(name).ok_or_else(missing)
    }

    pub fn required_number<T: std::str::FromStr>(&self, name: &str) -> Result<T, Stop> {
        self.parse_number(name, self.required(name)?)
    }

    /// Fails unless exactly one of these options is given.
    pub fn exactly_one(&self, names: &[&str]) -> Result<(), Stop> {
        if names.iter().filter(|name| self.has(name)).count() == 1 {
            return Ok(());
        }

        let names = join(names.iter().map(|name| format!("[{name}]")), ", ");
        Err(self.usage(format!(
            "Exactly one of the following arguments is required: {names}"
        )))
    }

    /// Fails if `used` is given together with one of the others.
    pub fn exclude(&self, used: &str, others: &[&str]) -> Result<(), Stop> {
        if !self.has(used) {
            return Ok(());
        }

        match others.iter().find(|other| self.has(other)) {
            Some(other) => Err(self.usage(format!(
                "Option \"[{used}]\" can't be used with option \"[{other}]\""
            ))),
            None => Ok(()),
        }
    }

    /// Returns a usage error, which prints `message` followed by the usage text.
    pub fn usage(&self, message: impl Into<String>) -> Stop {
        Stop::Usage {
            message: message.into(),
            usage: self.usage_text(),
        }
    }

    fn usage_text(&self) -> String {
        let lengths = self.definitions.iter().map(|option| option.usage.len());
        let width = lengths.max().unwrap_or(0);

        let mut usage = format!("{}\n\nOptions:\n", self.description);
        for option in &self.definitions {
            let _ = writeln!(usage, "  {:width$}  {}", option.usage, option.help);
        }
        usage
    }
}

/// Returns the description of a tool, followed by the list of its subcommands.
fn describe_with_subcommands(description: &str, subcommands: &[Subcommand]) -> String {
    let mut text = format!("{description}\n\nCommands:");
    for subcommand in subcommands {
        text += &format!("\n  {:26}  {}", subcommand.name, subcommand.help);
    }
    text
}

/// Returns the shared options and those of all subcommands. An option that several subcommands have
/// is included once, so that the usage text does not repeat it.
fn all_options(shared_options: &[Entry], subcommands: &[Subcommand]) -> Vec<Entry> {
    let mut options = shared_options.to_vec();
    for subcommand in subcommands {
        for option in &subcommand.options {
            if !defines(&options, option.name) {
                options.push(option.clone());
            }
        }
    }
    options
}

/// Returns whether one of the entries defines the option `name`.
fn defines(entries: &[Entry], name: &str) -> bool {
    entries.iter().any(|entry| entry.name == name)
}

/// Returns the name if the argument is an option. A single dash stands for standard input, and
/// negative numbers are values.
fn option_name(argument: &str) -> Option<&str> {
    let name = argument
        .strip_prefix("--")
        .or_else(|| argument.strip_prefix('-'))?;
    let is_name = name.starts_with(|first: char| first.is_ascii_alphabetic());
    is_name.then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: &str = "\
--topic <TOPIC>  The topic.
--list           List topics.
--state [STATE]  The state.";

    fn parse(line: &str) -> Result<Options, String> {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Options::parse("Lists topics.", &[OPTIONS], &arguments).map_err(|stop| match stop {
            Stop::Usage { message, .. } => message,
            other => format!("{other:?}"),
        })
    }

    #[test]
    fn options_are_parsed_as_by_kafka() {
        let options = parse("--topic a -topic=b --state --list rest -1").expect("parsed");
        assert_eq!(options.values("topic").collect::<Vec<_>>(), ["a", "b"]);
        assert!(options.has("list") && options.has("state") && options.value("state").is_none());
        assert_eq!(options.rest, ["rest", "-1"]);

        // A required argument can look like an option.
        assert_eq!(
            parse("--topic --list").expect("parsed").value("topic"),
            Some("--list")
        );
    }

    #[test]
    fn invalid_command_lines_are_refused() {
        for (line, message) in [
            ("", "Lists topics."),
            ("--list --help", "Lists topics."),
            ("--version", "Version"),
            ("--top a", "top is not a recognized option"),
            (
                "--zookeeper zk:2181",
                "zookeeper is not a recognized option. Use --bootstrap-server HOST:PORT with a \
                 broker's address.",
            ),
            ("--topic", "Option topic requires an argument"),
        ] {
            assert_eq!(parse(line).err().as_deref(), Some(message), "{line}");
        }
    }
}
