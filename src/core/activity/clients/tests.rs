//! Tests of the collection of counters, and of the limits of the table.

use std::net::Ipv4Addr;

use ottla_base::ErrorCode;

use super::table::{PRINCIPAL_ROWS_MAX, ROWS_MAX};
use super::*;
use crate::{ClientFlags, DAY_MS};

const START_MS: i64 = 1_800_000_000_000;
const TOPIC: Uuid = Uuid::from_u128(7);

fn name(id: Uuid) -> Option<Arc<str>> {
    (!id.is_nil()).then(|| format!("t{}", id.as_u128()).into())
}

fn open(clients: &mut Clients, principal: &str, client_id: &str) -> (u64, Arc<ConnectionCounters>) {
    let instance = ClientInstance {
        client_id: client_id.to_owned(),
        host: Ipv4Addr::LOCALHOST.into(),
        listener: "PLAINTEXT".to_owned(),
        software: None,
    };
    clients.open(principal, instance, START_MS)
}

fn applications(clients: &mut Clients, now_ms: i64) -> Vec<Application> {
    clients.collect(&name, now_ms);
    clients.applications(|_| "Produce", now_ms)
}

#[test]
fn open_and_closed_connections_form_one_application() {
    let mut clients = Clients::default();
    let (first_id, first) = open(&mut clients, "User:a", "shop-1");
    let (_, second) = open(&mut clients, "User:a", "shop-2");

    first.record_request(0, 7);
    first.record_write(
        TOPIC,
        100,
        2,
        ClientFlags::ACKS_LEADER | ClientFlags::codec(3),
    );
    second.record_request(0, 13);
    second.record_write(TOPIC, 50, 1, ClientFlags::ACKS_ALL | ClientFlags::codec(0));
    second.record_write_error(TOPIC, ErrorCode::MessageTooLarge);
    second.record_read(TOPIC, (0, 0), 30, 5, ClientFlags::READ_COMMITTED);
    second.record_group("g");
    clients.close(first_id, &name, START_MS);

    let [shop] = &applications(&mut clients, START_MS)[..] else {
        panic!()
    };
    assert_eq!(shop.client_id.as_deref(), Some("shop"));
    assert_eq!(
        (
            shop.connections,
            shop.open_connections,
            shop.instances.len()
        ),
        (2, 1, 2)
    );
    assert_eq!(shop.oldest_versions["Produce"], 7);

    let writes = &shop.writes[0];
    assert_eq!((writes.batches, writes.records, writes.bytes), (2, 3, 150));
    assert_eq!(writes.acks, [-1, 1].into());
    assert_eq!(
        writes.compression,
        ["lz4", "none"].map(str::to_owned).into()
    );
    assert_eq!(writes.errors["MESSAGE_TOO_LARGE"], 1);
    assert_eq!(shop.reads[0].lag_max, Some(5));

    let traffic = clients.take_traffic();
    assert_eq!(
        (traffic.topics["t7"].bytes_in, traffic.total.bytes_out),
        (150, 30)
    );
    assert_eq!(traffic.groups["g"], 1);
    assert!(clients.take_traffic().topics.is_empty());
}

#[test]
fn rates_and_settings_are_recent_and_rows_expire() {
    let mut clients = Clients::default();
    let (_, counters) = open(&mut clients, "User:a", "shop");
    counters.record_write(TOPIC, 1000, 1, ClientFlags::ACKS_NONE);
    clients.collect(&name, START_MS);

    for step in 1..30 {
        counters.record_write(TOPIC, 1000, 1, ClientFlags::ACKS_ALL);
        let writes = applications(&mut clients, START_MS + step * 10_000)
            .remove(0)
            .writes;
        assert_eq!(writes[0].bytes_per_second, 100.0);
        assert_eq!(writes[0].acks.contains(&0), step < 6);
    }

    let idle = applications(&mut clients, START_MS + 3_600_000);
    assert_eq!(idle[0].writes[0].bytes_per_second, 0.0);
    assert_eq!(applications(&mut clients, START_MS + 2 * DAY_MS), []);
}

#[test]
fn rows_above_the_limits_are_summed() {
    let mut clients = Clients::default();
    let mut write = |principal: &str, client_id: &str| {
        let (id, counters) = open(&mut clients, principal, client_id);
        counters.record_write(TOPIC, 1, 1, ClientFlags::ACKS_ALL);
        clients.close(id, &name, START_MS);
    };

    (0..3000).for_each(|n| write("User:hostile", &format!("{n}{}", "x".repeat(1000))));
    write("User:modest", "shop");
    (0..8000).for_each(|n| write(&format!("User:{n}"), "a"));

    let all = applications(&mut clients, START_MS);
    let of = |principal| {
        all.iter()
            .filter(move |row| row.principal.as_deref() == principal)
    };
    assert_eq!(of(Some("User:hostile")).count(), PRINCIPAL_ROWS_MAX / 2 + 1);
    assert!(of(Some("User:modest")).any(|row| row.client_id.is_some()));
    assert_eq!(of(None).count(), 1);

    let writes = || all.iter().flat_map(|row| &row.writes);
    assert!(all.len() + writes().filter(|row| row.topic.is_some()).count() <= ROWS_MAX + 1);
    assert_eq!(writes().map(|row| row.bytes).sum::<u64>(), 11_001);
    let mut instances = all.iter().flat_map(|row| &row.instances);
    assert!(instances.all(|instance| instance.client_id.len() <= 256));
}

#[test]
fn telemetry_is_kept_for_the_latest_instances() {
    let mut clients = Clients::default();
    let (_, counters) = open(&mut clients, "User:a", "shop-1");

    for instance_id in (1..=40).chain([40]) {
        counters.record_telemetry(
            Uuid::from_u128(instance_id),
            include_bytes!("../testdata/push.otlp"),
        );
        clients.collect(&name, START_MS);
    }

    let telemetry = applications(&mut clients, START_MS).remove(0).telemetry;
    assert_eq!(
        (telemetry.len(), telemetry[0].client_id.as_str()),
        (16, "shop-1")
    );
    let retries = [0, 1].map(|at| telemetry[at].metrics["producer.record.retry.total"]);
    assert_eq!(retries, [14.0, 7.0]);
}

#[test]
fn errors_of_a_leader_change_are_retries() {
    let mut clients = Clients::default();
    let (_, counters) = open(&mut clients, "User:a", "shop");

    counters.record_write_error(TOPIC, ErrorCode::MessageTooLarge);
    clients.collect(&name, START_MS);
    counters.record_write_error(TOPIC, ErrorCode::NotLeaderOrFollower);

    let writes = &applications(&mut clients, START_MS + 1)[0].writes[0];
    assert_eq!(
        (writes.errors.len(), writes.last_error_ms),
        (1, Some(START_MS))
    );
    assert_eq!(writes.retries["NOT_LEADER_OR_FOLLOWER"], 1);
}

#[test]
fn only_fetches_with_records_count_as_repeated() {
    for (bytes, expected) in [(10, 1), (0, 0)] {
        let mut clients = Clients::default();
        let (_, counters) = open(&mut clients, "User:a", "shop");
        for lag in 1..=3 {
            counters.record_read(TOPIC, (2, 7), bytes, lag, ClientFlags::READ_COMMITTED);
        }

        assert_eq!(
            applications(&mut clients, START_MS)[0].reads[0]
                .refetches
                .len(),
            expected
        );
    }
}

#[test]
fn retries_that_fail_for_a_minute_are_errors() {
    for (error, has_successes, interval_ms, is_error) in [
        (ErrorCode::NotEnoughReplicas, true, 10_000, true),
        (ErrorCode::NotEnoughReplicas, true, 30_000, false),
        (ErrorCode::NotLeaderOrFollower, false, 10_000, true),
        (ErrorCode::NotLeaderOrFollower, true, 10_000, false),
    ] {
        let mut clients = Clients::default();
        let (_, counters) = open(&mut clients, "User:a", "shop");

        for round in 0..=6 {
            counters.record_write_error(TOPIC, error);
            if has_successes {
                counters.record_write(TOPIC, 50, 1, ClientFlags::ACKS_ALL);
            }
            let writes = &applications(&mut clients, START_MS + round * interval_ms)[0].writes[0];
            assert_eq!(
                writes.errors.len(),
                usize::from(is_error && round == 6),
                "{error:?}"
            );
        }
    }
}
