//! `ottla user`: users that log in with SCRAM, and their passwords.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use ottla_client::scram::ScramCredentials;
use ottla_client::{Client, join};
use ottla_client_operations::access::users;
use ottla_security::scram::{ITERATIONS_MAX, ITERATIONS_MIN, Mechanism};
use serde::Serialize;

use super::connection::Verbs;
use super::error::missing;
use super::output::Output;
use super::{CommandError, Confirm, password};

pub const EXAMPLES: &str = "\
Passwords are entered at the terminal, or read from standard input.

Examples:
  ottla user create alice
  ottla user create alice < password.txt
  ottla user passwd alice
  ottla user list";

#[derive(Subcommand)]
pub enum Verb {
    /// List the users and their SASL mechanisms.
    #[command(visible_alias = "ls")]
    List,
    /// Create a user.
    #[command(after_help = EXAMPLES)]
    Create {
        /// Name of the user.
        name: String,
        /// SCRAM-SHA-256 or SCRAM-SHA-512. Default: both.
        #[arg(short, long, value_parser = parse_mechanism)]
        mechanism: Option<Mechanism>,
        /// Set the password also if the user exists.
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        options: PasswordOptions,
    },
    /// Change the password of a user.
    #[command(after_help = EXAMPLES)]
    Passwd {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        options: PasswordOptions,
    },
    /// Delete a user.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args)]
pub struct PasswordOptions {
    /// Rounds of hashing. More rounds make a stolen hash harder to guess, and logins slower.
    #[arg(
        long,
        default_value_t = ITERATIONS_MIN,
        value_parser = clap::value_parser!(u32)
            .range(i64::from(ITERATIONS_MIN)..=i64::from(ITERATIONS_MAX))
    )]
    iterations: u32,
    /// Read the password from the first line of this file.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl PasswordOptions {
    /// Checks that the password file, if there is one, can be read and has a password.
    pub fn validate(&self) -> Result<(), CommandError> {
        if let Some(path) = &self.password_file {
            password::read_file(path)?;
        }
        Ok(())
    }
}

#[derive(Serialize)]
struct Row {
    name: String,
    mechanisms: Vec<&'static str>,
}

fn parse_mechanism(text: &str) -> Result<Mechanism, String> {
    let mechanism = Mechanism::parse(&text.to_ascii_uppercase());
    mechanism.ok_or_else(|| "expected SCRAM-SHA-256 or SCRAM-SHA-512".to_owned())
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::List => list(client, output).await,
            Self::Create {
                name,
                mechanism,
                replace,
                options,
            } => create(client, output, &name, mechanism, replace, &options).await,
            Self::Passwd { name, options } => {
                change_password(client, output, &name, &options).await
            }
            Self::Delete { name, confirm } => delete(client, output, &name, confirm).await,
        }
    }
}

async fn create(
    client: &Client,
    output: Output,
    name: &str,
    mechanism: Option<Mechanism>,
    replace: bool,
    options: &PasswordOptions,
) -> Result<(), CommandError> {
    if !replace && find(client, name).await?.is_some() {
        return Err(CommandError::Failed(format!(
            "user {name} already exists. Change the password with: ottla user passwd {name}"
        )));
    }

    let mechanisms = match mechanism {
        Some(mechanism) => vec![mechanism],
        None => users::MECHANISMS.to_vec(),
    };
    set_password(client, name, &mechanisms, options).await?;

    output.print(&row(name, &mechanisms), || {
        println!("created user {name} for {}", names(&mechanisms));
    })
}

/// Sets a new password for all mechanisms that the user has.
async fn change_password(
    client: &Client,
    output: Output,
    name: &str,
    options: &PasswordOptions,
) -> Result<(), CommandError> {
    let mechanisms = mechanisms_of(client, name).await?;
    set_password(client, name, &mechanisms, options).await?;

    output.print(&row(name, &mechanisms), || {
        println!("changed the password of {name}");
    })
}

async fn delete(
    client: &Client,
    output: Output,
    name: &str,
    confirm: Confirm,
) -> Result<(), CommandError> {
    let mechanisms = mechanisms_of(client, name).await?;

    let deleted = [row(name, &mechanisms)];
    let line = format!("delete user {name} ({})", names(&mechanisms));
    if !confirm.ask(client, output, &deleted, &[line])? {
        return Ok(());
    }

    users::delete(client, name, &mechanisms).await?;
    output.print(&deleted, || println!("deleted user {name}"))
}

fn row(name: &str, mechanisms: &[Mechanism]) -> Row {
    Row {
        name: name.to_owned(),
        mechanisms: mechanisms
            .iter()
            .map(|mechanism| mechanism.name())
            .collect(),
    }
}

async fn list(client: &Client, output: Output) -> Result<(), CommandError> {
    let mut users = client.scram_users(&[]).await?;
    users.sort_by(|(a, _), (b, _)| a.cmp(b));

    let mut rows = Vec::new();
    for (name, credentials) in users {
        let mechanisms = credentials?
            .iter()
            .map(|(mechanism, _)| mechanism.name())
            .collect();
        rows.push(Row { name, mechanisms });
    }

    output.list(&rows, |table| {
        table
            .column("USER", |row| &row.name)
            .column("MECHANISMS", |row| row.mechanisms.join(", "))
    })
}

/// Returns the credentials of a user, or `None` if the user does not exist.
async fn find(client: &Client, name: &str) -> Result<Option<ScramCredentials>, CommandError> {
    match client.scram_users(&[name]).await?.pop() {
        Some((_, credentials)) => Ok(Some(credentials?)),
        None => Ok(None),
    }
}

/// Returns the mechanisms of a user. It is an error if the user does not exist.
async fn mechanisms_of(client: &Client, name: &str) -> Result<Vec<Mechanism>, CommandError> {
    let Some(credentials) = find(client, name).await? else {
        return Err(missing("user", name));
    };

    let mechanisms = credentials.into_iter().map(|(mechanism, _)| mechanism);
    Ok(mechanisms.collect())
}

/// Reads a password from the file, the terminal or standard input, and sets it for `mechanisms`.
async fn set_password(
    client: &Client,
    name: &str,
    mechanisms: &[Mechanism],
    options: &PasswordOptions,
) -> Result<(), CommandError> {
    let password = match &options.password_file {
        Some(path) => password::read_file(path)?,
        None => password::read_new(name)?,
    };
    Ok(users::set_password(client, name, mechanisms, options.iterations, &password).await?)
}

fn names(mechanisms: &[Mechanism]) -> String {
    join(mechanisms.iter().map(|mechanism| mechanism.name()), " and ")
}
