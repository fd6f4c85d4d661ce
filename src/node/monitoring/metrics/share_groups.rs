//! Metrics of the acknowledgements and the dead-letter queues of share groups.
//!
//! A *dead-letter queue* is a topic that receives the records that a share group has given up on.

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

    dead_letters(page, node);
}

fn dead_letters(page: &mut Page<'_>, node: &Node) {
    let groups = node.dead_letters.counts();

    let mut samples = page.family(&DEAD_LETTER_RECORDS);
    for (group_id, counts) in &groups {
        // As in Kafka, a group has no record count before its first dead letter.
        if counts.written_records > 0 {
            samples.with(&[group_id], counts.written_records);
        }
    }

    let mut samples = page.family(&DEAD_LETTER_REQUESTS);
    for (group_id, counts) in &groups {
        samples.with(&[group_id], counts.produce_requests);
    }

    let mut samples = page.family(&DEAD_LETTER_FAILURES);
    for (group_id, counts) in &groups {
        samples.with(&[group_id], counts.failed_produce_requests);
    }

    let mut samples = page.family(&DEAD_LETTERS_DROPPED);
    for (group_id, counts) in &groups {
        samples.with(&[group_id], counts.dropped_records);
    }
}
