//! An idempotent producer of librdkafka during the failure of a leader.

use ottla_testing::Fault;

use super::{
    TIMEOUT, TOPIC, admin, cluster_with_topic, flush, leaders, producer, read_numbers, send, until,
};

#[test]
fn the_failure_of_a_leader_neither_loses_nor_duplicates_records() {
    let cluster = cluster_with_topic(3, 1);
    let admin = admin(&cluster);
    let settings = [("enable.idempotence", "true"), ("batch.num.messages", "10")];
    let producer = producer(&cluster, &settings);
    send(&producer, 0, 0..100);
    flush(&producer);

    // The followers receive a batch that is never acknowledged, so the producer sends it again to
    // the next leader.
    cluster
        .inject(Fault::drop_response("Produce").always())
        .unwrap();
    send(&producer, 0, 100..200);
    until("an unacknowledged batch is replicated", || {
        let watermarks = admin.inner().fetch_watermarks(TOPIC, 0, TIMEOUT);
        watermarks.is_ok_and(|(_, high)| high > 100)
    });
    cluster.kill(leaders(&admin)[0]).unwrap();
    cluster.clear_faults();

    send(&producer, 0, 200..300);
    flush(&producer);
    assert_eq!(read_numbers(&cluster, &[]), Vec::from_iter(0..300));
}
