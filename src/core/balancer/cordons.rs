//! Cordons the brokers and log directories that are being drained (KIP-1066), and removes these
//! cordons afterwards.

use std::collections::BTreeSet;

use ottla_config::balancer::Directive;

use crate::{Broker, Cluster, ConfigChange};

const CORDONED: &str = "cordoned.log.dirs";
const ALL: &str = "*";

/// Returns the changes of one broker's configs. The cordons of an operator stay, even if the
/// balancer's are lifted.
pub(crate) fn changes(
    cluster: &Cluster,
    id: i32,
    broker: &Broker,
    is_lifted: bool,
) -> Vec<ConfigChange> {
    let Some(configs) = &broker.configs else {
        return Vec::new();
    };
    let owned = configs
        .keys()
        .filter_map(|name| match Directive::parse(name)? {
            Directive::OwnsCordon(path) => Some(path),
            _ => None,
        });
    let owned: BTreeSet<String> = owned.collect();
    let listed = configs
        .get(CORDONED)
        .into_iter()
        .flat_map(|list| list.split(','));
    let listed: Vec<&str> = listed
        .map(str::trim)
        .filter(|path| !path.is_empty())
        .collect();
    let foreign: Vec<&str> = listed
        .iter()
        .copied()
        .filter(|path| !owned.contains(*path))
        .collect();
    let mut wanted = wanted(cluster, id, broker, &foreign, listed.is_empty());
    wanted.retain(|_| !is_lifted);
    let is_complete = wanted.iter().all(|path| listed.contains(&path.as_str()));
    // Without its directories, it is unknown which cordons the broker needs.
    if (wanted == owned && is_complete) || broker.dirs.is_empty() {
        return Vec::new();
    }
    let directive = |path: &String| Directive::OwnsCordon(path.clone());
    let mut changes: Vec<_> = owned
        .difference(&wanted)
        .map(|path| ConfigChange::delete(directive(path)))
        .collect();
    changes.extend(
        wanted
            .difference(&owned)
            .map(|path| ConfigChange::mark(&directive(path))),
    );
    let paths: Vec<&str> = foreign
        .into_iter()
        .chain(wanted.iter().map(String::as_str))
        .collect();
    changes.push(if paths.is_empty() {
        ConfigChange::delete(CORDONED)
    } else {
        ConfigChange::set(CORDONED, paths.join(","))
    });
    changes
}

/// Returns the entries that the balancer adds to the `foreign` ones.
fn wanted(
    cluster: &Cluster,
    id: i32,
    broker: &Broker,
    foreign: &[&str],
    is_unset: bool,
) -> BTreeSet<String> {
    let drains_broker = cluster.directives.contains(&Directive::Drain(id));
    if !cluster.supports_cordon || foreign.contains(&ALL) {
        return BTreeSet::new();
    }
    if drains_broker && foreign.is_empty() {
        return BTreeSet::from([ALL.to_owned()]);
    }
    // A dynamic list would replace the cordons in server.properties.
    if is_unset && broker.dirs.iter().any(|dir| dir.is_cordoned) {
        return BTreeSet::new();
    }
    let dirs = broker.dirs.iter();
    let draining = dirs.filter(|dir| {
        drains_broker
            || cluster
                .directives
                .contains(&Directive::DrainDir(id, dir.path.clone()))
    });
    draining
        .map(|dir| dir.cordon_path().to_owned())
        .filter(|path| !foreign.contains(&path.as_str()))
        .collect()
}
