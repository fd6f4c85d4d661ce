//! `kafka-groups`: lists the groups of all types.

use ottla_client::{GroupKind, ListedGroup};

use crate::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use crate::table::Table;
use crate::{Options, Stop};

const OPTIONS: &str = "\
--list                 List the groups.
--group-type <TYPE>    Only list groups of this type: classic, consumer, share or streams.
--protocol <PROTOCOL>  Only list groups with this protocol type, such as connect.
--consumer             Only list groups that consume topics, with any protocol.
--share                Only list share groups.
--streams              Only list streams groups.";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let options = Options::parse("Lists groups of all types.", &[SERVER, OPTIONS], arguments)?;
    options.required(BOOTSTRAP_SERVER)?;
    options.exactly_one(&["list"])?;
    let kind = options.value("group-type").map(parse_kind).transpose()?;
    options.exclude("consumer", &["group-type", "protocol", "share", "streams"])?;
    options.exclude("share", &["group-type", "protocol", "streams"])?;
    options.exclude("streams", &["group-type", "protocol"])?;

    let mut groups = block_on(list_groups(&options))
        .map_err(|stop| stop.on_stdout("Error while executing groups command : "))?;
    groups.retain(|group| is_selected(group, &options, kind));
    print(&groups);
    Ok(())
}

fn parse_kind(name: &str) -> Result<GroupKind, Stop> {
    GroupKind::parse(name).ok_or_else(|| Stop::Failed(format!("unknown group type {name}")))
}

async fn list_groups(options: &Options) -> Result<Vec<ListedGroup>, Stop> {
    let client = connect(options).await?;
    Ok(client.list_groups().await?)
}

fn is_selected(group: &ListedGroup, options: &Options, kind: Option<GroupKind>) -> bool {
    if options.has("consumer") {
        // A classic group consumes topics if its protocol type is `consumer`, or is empty because
        // the group only commits offsets.
        group.kind == Some(GroupKind::Consumer) || matches!(&*group.protocol, "" | "consumer")
    } else if options.has("share") {
        group.kind == Some(GroupKind::Share)
    } else if options.has("streams") {
        group.kind == Some(GroupKind::Streams)
    } else {
        let protocol = options.value("protocol");
        let has_protocol = protocol.is_none_or(|protocol| group.protocol == protocol);
        let has_kind = kind.is_none_or(|kind| group.kind == Some(kind));
        has_protocol && has_kind
    }
}

/// Prints the groups as a table in which all columns are as wide as the longest cell. Rows end with
/// a space; the heading does not.
fn print(groups: &[ListedGroup]) {
    let kind = |group: &ListedGroup| group.kind.map_or("", GroupKind::name);
    let cells = groups
        .iter()
        .flat_map(|group| [&*group.id, kind(group), &*group.protocol]);
    let longest = cells.map(|cell| cell.chars().count()).max();
    let width = longest.unwrap_or(0).max(20);

    let mut table = Table::new(groups);
    table.fixed("GROUP", width, |group| &group.id);
    table.fixed("TYPE", width, kind);
    table.fixed("PROTOCOL", width, |group| {
        format!("{:width$} ", group.protocol)
    });
    println!("{table}");
}
