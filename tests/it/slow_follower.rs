//! Test for a client that uses the replica id of a follower and does not read its responses.

use kafka_protocol::messages::BrokerId;

use crate::cluster::{controller_with, create, free_address, join_with, wait_until_led, write};
use crate::records::fetch_request;

/// The fetches of followers wake each other, so the connection of this client must keep running its
/// last fetch.
#[test]
fn unread_responses_delay_no_write() {
    let at = free_address();
    let settings = [
        ("replica.fetch.wait.max.ms", "600000"),
        ("replica.lag.time.max.ms", "6000000"),
        ("replica.socket.timeout.ms", "6000000"),
    ];
    let leader = controller_with(&at, "broker,controller", &settings);
    let follower = join_with(&at, "2", &settings);
    let [large, topic] =
        ["large", "orders"].map(|name| create(&mut leader.client(), name, &[1, 2]));
    wait_until_led(&[&leader, &follower], &topic, 1, &[1, 2]);
    write(&leader, &large, &"x".repeat(900_000));

    let as_follower =
        |topic, max_wait_ms| fetch_request(topic, 13, 0, max_wait_ms).with_replica_id(BrokerId(2));
    let mut client = leader.client();
    client.together(|client| {
        // These fetches end after their timeout, with more records than the socket accepts.
        for _ in 0..16 {
            client.send(
                13,
                &fetch_request(&large, 13, 0, 200).with_min_bytes(1 << 20),
            );
        }
        client.send(13, &as_follower(&topic, 600_000));
    });
    assert!(!client.is_closed(), "the first response has begun");

    write(&leader, &topic, "committed");
}
