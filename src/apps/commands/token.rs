//! `ottla token`: delegation tokens, without their secrets.

use clap::Subcommand;
use jiff::Timestamp;
use ottla_client::Client;
use ottla_client_operations::access::tokens::Token;

use super::connection::Verbs;
use super::error::missing;
use super::output::{Output, or_dash};
use super::{CommandError, Confirm};

#[derive(Subcommand)]
pub enum Verb {
    /// List the tokens that you own, have requested, may renew or may describe.
    #[command(visible_alias = "ls")]
    List,
    /// Expire a token now. Only its owner and its renewers can do this.
    Expire {
        /// Id of the token.
        id: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::List => list(client, output).await,
            Self::Expire { id, confirm } => expire(client, output, &id, confirm).await,
        }
    }
}

async fn list(client: &Client, output: Output) -> Result<(), CommandError> {
    let tokens = Token::list(client).await?;
    output.list(&tokens, |table| {
        table
            .column("TOKEN", |token| &token.id)
            .column("OWNER", |token| &token.owner)
            .column("RENEWERS", |token| token.renewers.join(", "))
            .column("EXPIRES", |token| {
                or_dash(Timestamp::from_second(token.expires_ms / 1000).ok())
            })
    })
}

async fn expire(
    client: &Client,
    output: Output,
    id: &str,
    confirm: Confirm,
) -> Result<(), CommandError> {
    let Some(token) = Token::find(client, id).await? else {
        return Err(missing("token", id));
    };

    let line = format!("expire token {id} of {}", token.owner);
    if !confirm.ask(client, output, &[&token], &[line])? {
        return Ok(());
    }

    token.expire(client).await?;
    output.print(&[&token], || println!("expired token {id}"))
}
