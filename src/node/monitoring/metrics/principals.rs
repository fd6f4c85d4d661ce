//! Metrics of the traffic of each principal. A scrape with the parameter `client_ids` splits them
//! by client id. A background task updates the totals every 10 seconds, so they can be that old.

use ottla_activity::Usage;
use ottla_api::Node;

use super::Page;
use super::families::*;

pub(super) fn write(page: &mut Page<'_>, node: &Node, has_client_ids: bool) {
    let principals = node.activity.usage();

    // The label values and the usage of each sample.
    let mut rows: Vec<(Vec<&str>, &Usage)> = Vec::new();
    for (principal, usage) in &principals {
        if has_client_ids {
            for (client_id, usage) in &usage.by_client_id {
                rows.push((vec![principal.as_str(), client_id.as_str()], usage));
            }
        } else {
            rows.push((vec![principal.as_str()], &usage.total));
        }
    }

    type Value = fn(&Usage) -> f64;
    let families: [(&'static Family, Value); 6] = [
        (&CLIENT_REQUESTS, |usage| usage.requests as f64),
        (&CLIENT_RECORDS_IN, |usage| usage.records_in as f64),
        (&CLIENT_BYTES_IN, |usage| usage.bytes_in as f64),
        (&CLIENT_BYTES_OUT, |usage| usage.bytes_out as f64),
        (&CLIENT_ERRORS, |usage| usage.errors as f64),
        (&CLIENT_THROTTLE_TIME, |usage| {
            usage.throttle_ms as f64 / 1000.0
        }),
    ];
    for (family, value) in families {
        let mut samples = page.family(family);
        for (labels, usage) in &rows {
            samples.with(labels, value(usage));
        }
    }
}
