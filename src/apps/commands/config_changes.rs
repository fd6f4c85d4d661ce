//! Warnings and confirmation for config changes.

use ottla_client::Client;
use ottla_client::configs::{ConfigEntry, ConfigResource};
use ottla_client_operations::configs;

use super::output::Output;
use super::{CommandError, Confirm};

/// Validates changes, and asks for confirmation if they can delete records. A value of `None`
/// resets a config. Returns the current configs, which are empty if the user may change them but
/// not read them.
pub async fn check(
    client: &Client,
    output: Output,
    resource: &ConfigResource,
    changes: &[(String, Option<String>)],
    confirm: Confirm,
) -> Result<Vec<ConfigEntry>, CommandError> {
    let checked = configs::check(client, resource, changes).await?;
    for warning in &checked.warnings {
        eprintln!("warning: {warning}");
    }

    if confirm.is_dry_run() {
        for loss in &checked.losses {
            eprintln!("warning: {loss}");
        }
    } else if !checked.losses.is_empty() {
        // Outside a dry run, `ask` returns true or fails, so its value needs no check.
        confirm.ask(client, output, changes, &checked.losses)?;
    }

    Ok(checked.current)
}
