//! Topic, group and profile names for shell completion.

use std::time::Duration;

use clap::{ArgMatches, FromArgMatches as _};
use ottla_client::terminal::escape_line;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::{CommandError, Connection, profile};

/// Time for the cluster to respond. The shell is blocked meanwhile.
const TIME_LIMIT: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    Topic,
    Group,
    Profile,
}

/// Returns all names of a kind. `command` supplies the connection options. The result is empty if
/// the cluster does not respond in time.
pub fn names(kind: NameKind, command: &ArgMatches) -> Vec<String> {
    if kind == NameKind::Profile {
        return profile::names();
    }

    let Ok(runtime) = Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    let names = runtime.block_on(async { timeout(TIME_LIMIT, read(kind, command)).await });
    // Dropping the runtime normally would wait for a slow DNS lookup.
    runtime.shutdown_background();

    let mut names = names.ok().and_then(Result::ok).unwrap_or_default();
    // Skip names with control characters: the shell would print them raw, and split a name at a
    // line feed.
    names.retain(|name| escape_line(name) == **name);
    names
}

/// Reads the names of the topics or of the groups from the cluster.
async fn read(kind: NameKind, command: &ArgMatches) -> Result<Vec<String>, CommandError> {
    let connection = Connection::from_arg_matches(command)
        .map_err(|error| CommandError::Usage(error.to_string()))?;
    let client = connection.connect().await?;

    if kind == NameKind::Topic {
        let topics = client.all_topics().await?;
        Ok(topics.into_iter().map(|topic| topic.name).collect())
    } else {
        let groups = client.list_groups().await?;
        Ok(groups.into_iter().map(|group| group.id).collect())
    }
}
