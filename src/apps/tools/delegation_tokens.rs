//! `kafka-delegation-tokens`: creates, renews, expires and describes delegation tokens.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_client::delegation_tokens::{DelegationToken, Principal};
use ottla_client::join;

use super::connect::{BOOTSTRAP_SERVER, COMMAND_CONFIG, SERVER, block_on, connect};
use super::date_format::format_date;
use super::table::Table;
use super::{Options, Stop};

const ACTIONS: [&str; 4] = ["create", "renew", "expire", "describe"];

const OPTIONS: &str = "\
--create                         Create a token.
--renew                          Extend the time until a token expires.
--expire                         Change the time at which a token expires.
--describe                       Print tokens.
--owner-principal [User:NAME]    Owner of the tokens. Default: the current user.
--renewer-principal [User:NAME]  User that may renew the token. Can be repeated.
--max-life-time-period [MS]      Time until which the token can be renewed; -1 for the maximum.
--renew-time-period [MS]         Time until the token expires; -1 for the default.
--expiry-time-period [MS]        Time until the token expires; -1 to expire it now.
--hmac [HMAC]                    The secret of the token, as printed by --create.";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse("Manages delegation tokens.", &[SERVER, OPTIONS], arguments)?;

    options.exactly_one(&ACTIONS)?;
    let action = ACTIONS
        .into_iter()
        .find(|action| options.has(action))
        .unwrap_or_default();
    options.required(BOOTSTRAP_SERVER)?;
    // Brokers refuse token requests from unauthenticated clients, and this file has the
    // credentials.
    options.required(COMMAND_CONFIG)?;
    options.exclude(action, excluded_options(action))?;

    block_on(async {
        match action {
            "create" => create(&options).await,
            "renew" => renew(&options).await,
            "expire" => expire(&options).await,
            _ => describe(&options).await,
        }
    })
}

/// Returns the options that cannot be used with `action`.
fn excluded_options(action: &str) -> &'static [&'static str] {
    match action {
        "create" => &["hmac", "renew-time-period", "expiry-time-period"],
        "renew" => &[
            "renewer-principal",
            "max-life-time-period",
            "expiry-time-period",
            "owner-principal",
        ],
        "expire" => &[
            "max-life-time-period",
            "renew-time-period",
            "owner-principal",
        ],
        _ => &[
            "renew-time-period",
            "max-life-time-period",
            "hmac",
            "expiry-time-period",
        ],
    }
}

async fn create(options: &Options) -> Result<(), Stop> {
    let lifetime_ms: i64 = options.required_number("max-life-time-period")?;
    let renewers = principals(options, "renewer-principal")?;
    let owners = principals(options, "owner-principal")?;

    println!(
        "Calling create token operation with renewers :{} , max-life-time-period :{lifetime_ms}",
        list(&renewers)
    );

    let client = connect(options).await?;
    let token = client
        .create_token(owners.first(), &renewers, lifetime_ms)
        .await?;

    println!("Created delegation token with tokenId : {}", token.id);
    print_tokens(&[token]);
    Ok(())
}

async fn renew(options: &Options) -> Result<(), Stop> {
    let period_ms: i64 = options.required_number("renew-time-period")?;
    let hmac = options.required("hmac")?;
    println!("Calling renew token operation with hmac :{hmac} , renew-time-period :{period_ms}");

    let hmac = BASE64.decode(hmac).map_err(Stop::failed)?;
    let client = connect(options).await?;
    let expires_ms = client.renew_token(&hmac, period_ms).await?;

    print!(
        "Completed renew operation. New expiry date : {}",
        date(expires_ms)
    );
    Ok(())
}

async fn expire(options: &Options) -> Result<(), Stop> {
    let period_ms: i64 = options.required_number("expiry-time-period")?;
    let hmac = options.required("hmac")?;
    println!("Calling expire token operation with hmac :{hmac} , expire-time-period :{period_ms}");

    let hmac = BASE64.decode(hmac).map_err(Stop::failed)?;
    let client = connect(options).await?;
    let expires_ms = client.expire_token(&hmac, period_ms).await?;

    print!(
        "Completed expire operation. New expiry date : {}",
        date(expires_ms)
    );
    Ok(())
}

async fn describe(options: &Options) -> Result<(), Stop> {
    let owners = principals(options, "owner-principal")?;
    if owners.is_empty() {
        println!("Calling describe token operation for current user.");
    } else {
        println!(
            "Calling describe token operation for owners: {}",
            list(&owners)
        );
    }

    let client = connect(options).await?;
    let tokens = client.tokens(&owners).await?;

    print!("Total number of tokens : {}", tokens.len());
    print_tokens(&tokens);
    Ok(())
}

fn principals(options: &Options, name: &str) -> Result<Vec<Principal>, Stop> {
    let principals = options.values(name).map(|text| text.trim().parse());
    principals.collect::<Result<_, _>>().map_err(Stop::failed)
}

fn list(principals: &[Principal]) -> String {
    format!("[{}]", join(principals, ", "))
}

fn print_tokens(tokens: &[DelegationToken]) {
    let mut table = Table::new(tokens);
    table.fixed("TOKENID", 15, |token| &token.id);
    table.fixed("HMAC", 30, |token| BASE64.encode(&token.hmac));
    table.fixed("OWNER", 15, |token| &token.owner);
    table.fixed("REQUESTER", 15, |token| &token.requester);
    table.fixed("RENEWERS", 25, |token| list(&token.renewers));
    table.fixed("ISSUEDATE", 15, |token| date(token.issued_ms));
    table.fixed("EXPIRYDATE", 15, |token| date(token.expires_ms));
    table.fixed("MAXDATE", 15, |token| date(token.max_ms));

    // Kafka's tool prints an empty line before the heading and before each row.
    println!("\n{}", table.to_string().replace('\n', "\n\n"));
}

/// Formats a local time, such as `2026-12-24T10:30`.
fn date(timestamp_ms: i64) -> String {
    format_date("yyyy-MM-dd'T'HH:mm", timestamp_ms)
}
