//! Metrics of the acknowledgements and the dead-letter queues of share groups.

use ottla_api::Node;
use ottla_replica::share::Acknowledgement;

use super::Page;
use super::families::*;

pub(super) fn write(page: &mut Page<'_>, node: &Node) {
    let mut samples = page.family(&ACKNOWLEDGEMENTS);
    for (name, acknowledgement) in [
        ("Accept", Acknowledgement::Accept),
        ("Release", Acknowledgement::Release),
        ("Reject", Acknowledgement::Reject),
        ("Renew", Acknowledgement::Renew),
    ] {
        samples.with(&[name], node.meters.events.acknowledged(acknowledgement));
    }
    let groups = node.dead_letters.counts();
    let values = groups.values().map(|counts| {
        [
            counts.written_records,
            counts.produce_requests,
            counts.failed_produce_requests,
            counts.dropped_records,
        ]
    });
    let families = [
        &DEAD_LETTER_RECORDS,
        &DEAD_LETTER_REQUESTS,
        &DEAD_LETTER_FAILURES,
        &DEAD_LETTERS_DROPPED,
    ];
    for (column, family) in families.into_iter().enumerate() {
        let mut samples = page.family(family);
        for (group_id, values) in groups.keys().zip(values.clone()) {
            // As in Kafka, a group has no record count before its first dead letter.
            if column > 0 || values[0] > 0 {
                samples.with(&[group_id], values[column]);
            }
        }
    }
}
