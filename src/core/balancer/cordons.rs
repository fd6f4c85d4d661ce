//! Cordons the brokers and log directories that are being drained (KIP-1066), and removes these
//! cordons afterwards.
//!
//! To *drain* is to move all replicas away. A cordon keeps new replicas from arriving meanwhile.
//!
//! Operators use `cordoned.log.dirs` too. The balancer records each entry that it adds in a
//! *directive*, which is another dynamic config of the broker ([`Directive::OwnsCordon`]). These
//! entries are *owned*. All other entries are *foreign*, and the balancer preserves them.

use std::collections::{BTreeMap, BTreeSet};

use ottla_config::balancer::Directive;

use crate::{Broker, Cluster, ConfigChange, LogDir};

const CORDONED: &str = "cordoned.log.dirs";
/// The value that cordons all log directories of a broker.
const ALL: &str = "*";

/// Returns the changes of one broker's configs. With `is_lifted`, the balancer removes its cordons
/// although the drain continues, because they would block a repair or a cancellation.
pub(crate) fn changes(
    cluster: &Cluster,
    id: i32,
    broker: &Broker,
    is_lifted: bool,
) -> Vec<ConfigChange> {
    // The broker has not responded, so a new list could overwrite foreign entries.
    let Some(configs) = &broker.configs else {
        return Vec::new();
    };
    // Without its directories, it is unknown which cordons the broker needs.
    if broker.dirs.is_empty() {
        return Vec::new();
    }

    let listed = listed_paths(configs);
    let owned = owned_paths(configs);
    let foreign: Vec<&str> = listed
        .iter()
        .copied()
        .filter(|path| !owned.contains(*path))
        .collect();
    let wanted = if is_lifted {
        BTreeSet::new()
    } else {
        wanted_paths(cluster, id, broker, &foreign, listed.is_empty())
    };

    // An owned entry is missing from the list if an operator has overwritten the list. It is then
    // added again.
    let are_all_listed = wanted.iter().all(|path| listed.contains(&path.as_str()));
    if wanted == owned && are_all_listed {
        return Vec::new();
    }

    let mut changes = Vec::new();
    for path in owned.difference(&wanted) {
        changes.push(ConfigChange::delete(Directive::OwnsCordon(path.clone())));
    }
    for path in wanted.difference(&owned) {
        changes.push(ConfigChange::mark(&Directive::OwnsCordon(path.clone())));
    }

    let mut paths = foreign;
    paths.extend(wanted.iter().map(String::as_str));
    if paths.is_empty() {
        changes.push(ConfigChange::delete(CORDONED));
    } else {
        changes.push(ConfigChange::set(CORDONED, paths.join(",")));
    }

    changes
}

/// Returns the entries of the dynamic `cordoned.log.dirs`.
fn listed_paths(configs: &BTreeMap<String, String>) -> Vec<&str> {
    let Some(list) = configs.get(CORDONED) else {
        return Vec::new();
    };
    list.split(',')
        .map(str::trim)
        .filter(|path| !path.is_empty())
        .collect()
}

/// Returns the entries that the balancer has added, according to its directives.
fn owned_paths(configs: &BTreeMap<String, String>) -> BTreeSet<String> {
    configs
        .keys()
        .filter_map(|name| match Directive::parse(name)? {
            Directive::OwnsCordon(path) => Some(path),
            _ => None,
        })
        .collect()
}

/// Returns the entries that the drains need in addition to the `foreign` ones.
fn wanted_paths(
    cluster: &Cluster,
    id: i32,
    broker: &Broker,
    foreign: &[&str],
    is_list_empty: bool,
) -> BTreeSet<String> {
    // Either `metadata.version` is too old for cordons, or the operator has cordoned everything.
    if !cluster.supports_cordon || foreign.contains(&ALL) {
        return BTreeSet::new();
    }

    // `*` is only valid as the sole entry. Next to foreign entries, each directory is named below.
    let drains_broker = cluster.directives.contains(&Directive::Drain(id));
    if drains_broker && foreign.is_empty() {
        return BTreeSet::from([ALL.to_owned()]);
    }

    // If a directory is cordoned although the dynamic list is empty, the cordon comes from
    // server.properties. A dynamic list would override that setting and remove the operator's
    // cordon, so the balancer sets none.
    if is_list_empty && broker.dirs.iter().any(|dir| dir.is_cordoned) {
        return BTreeSet::new();
    }

    let drains_dir = |dir: &LogDir| {
        let directive = Directive::DrainDir(id, dir.path.clone());
        cluster.directives.contains(&directive)
    };
    broker
        .dirs
        .iter()
        .filter(|dir| drains_broker || drains_dir(dir))
        .map(|dir| dir.cordon_path().to_owned())
        .filter(|path| !foreign.contains(&path.as_str()))
        .collect()
}
