//! Tests of the connection limits, with tokio's paused clock.

use futures::FutureExt;
use ottla_config::SecurityProtocol;

use super::*;

const ONE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
const TWO: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));

fn listener(name: &str) -> Arc<Listener> {
    Arc::new(Listener {
        name: name.to_owned(),
        protocol: SecurityProtocol::Plaintext,
        host: String::new(),
        port: 0,
        advertised: None,
        is_controller: false,
    })
}

fn most(connections_max: usize) -> ListenerAdmission {
    ListenerAdmission {
        connections_max,
        ..ListenerAdmission::default()
    }
}

fn count(admission: Admission) -> Arc<ConnectionCount> {
    Arc::new(ConnectionCount::new(admission))
}

/// The immediate result, or `None` if the connection has to wait.
fn now(
    count: &Arc<ConnectionCount>,
    name: &str,
    ip: IpAddr,
) -> Option<Result<ConnectionPermit, AdmissionError>> {
    count.admit(&listener(name), ip).now_or_never()
}

#[tokio::test]
async fn a_full_listener_waits_and_a_full_address_is_refused() {
    let count = count(Admission {
        all: most(3),
        connections_per_ip_max: 2,
        ..Admission::default()
    });
    let first = now(&count, "A", ONE).unwrap().unwrap();
    let _second = now(&count, "A", ONE).unwrap().unwrap();
    assert!(matches!(
        now(&count, "A", ONE),
        Some(Err(AdmissionError::TooMany(_)))
    ));
    let _third = now(&count, "A", TWO).unwrap().unwrap();
    assert!(now(&count, "A", TWO).is_none());
    let waiting = tokio::spawn({
        let count = count.clone();
        async move { count.admit(&listener("A"), TWO).await.map(drop) }
    });
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    drop(first);
    assert_eq!(waiting.await.unwrap(), Ok(()));
    count.set_admission(Admission {
        all: most(2),
        ..Admission::default()
    });
    assert!(now(&count, "A", ONE).is_none());
    assert_eq!(count.open(), 2);
}

#[tokio::test]
async fn listeners_have_their_own_limits_and_brokers_are_exempt() {
    let count = count(Admission {
        all: most(2),
        listeners: HashMap::from([("SMALL".to_owned(), most(1)), ("BROKERS".to_owned(), most(3))]),
        protected_listener: Some("BROKERS".to_owned()),
        ..Admission::default()
    });
    let _small = now(&count, "SMALL", ONE).unwrap().unwrap();
    assert!(now(&count, "SMALL", ONE).is_none());
    let _other = now(&count, "OTHER", ONE).unwrap().unwrap();
    assert!(now(&count, "OTHER", ONE).is_none());
    let _broker = now(&count, "BROKERS", ONE).unwrap().unwrap();
    assert_eq!(count.open(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_longest_idle_client_is_closed_but_no_broker() {
    let limited = |connections_max: usize| Admission {
        all: most(connections_max),
        protected_listener: Some("BROKERS".to_owned()),
        ..Admission::default()
    };
    let count = count(limited(4));
    let mut permits = Vec::new();
    for name in ["BROKERS", "A", "A", "A"] {
        permits.push(now(&count, name, ONE).unwrap().unwrap());
        sleep(Duration::from_secs(1)).await;
    }
    permits[1].activity.record_request(Instant::now());
    let has_to_leave = |index: usize| permits[index].activity.eviction().now_or_never().is_some();
    count.set_admission(limited(3));
    assert_eq!([0, 1, 2, 3].map(has_to_leave), [false, false, true, false]);
    // The idle connection is already closing, so no other connection is closed in its place.
    count.set_admission(limited(3));
    assert_eq!([0, 1, 2, 3].map(has_to_leave), [false, false, true, false]);
    let _broker = now(&count, "BROKERS", ONE).unwrap().unwrap();
    assert_eq!([0, 1, 2, 3].map(has_to_leave), [false, false, true, true]);
    count.set_admission(limited(0));
    assert_eq!([0, 1, 2, 3].map(has_to_leave), [false, true, true, true]);
    drop(permits);
    assert_eq!(count.open(), 1);
}

#[tokio::test]
async fn connection_rates_are_limited_per_listener_and_address() {
    let count = count(Admission {
        all: ListenerAdmission {
            new_a_second_max: 2.0,
            ..ListenerAdmission::default()
        },
        windows: Windows::new(2, 1),
        ..Admission::default()
    });
    for _ in 0..2 {
        assert!(now(&count, "A", ONE).unwrap().is_ok());
    }
    assert!(now(&count, "A", ONE).is_none());

    let count = self::count(Admission {
        windows: Windows::new(2, 1),
        ..Admission::default()
    });
    count.set_ip_rates(Arc::new(IpRates {
        by_ip: HashMap::from([(TWO, 100.0)]),
        others: Some(1.0),
    }));
    assert!(now(&count, "A", ONE).unwrap().is_ok());
    let Some(Err(AdmissionError::TooOften(wait))) = now(&count, "A", ONE) else {
        panic!("the second one in a second");
    };
    assert!(wait > Duration::from_millis(500) && wait <= Duration::from_secs(1));
    for _ in 0..5 {
        assert!(now(&count, "A", TWO).unwrap().is_ok());
    }
    let rejected = (0..10_000).find_map(|_| now(&count, "A", TWO).unwrap().err());
    assert!(matches!(rejected, Some(AdmissionError::TooOften(wait)) if wait >= Duration::from_millis(500)));
    let before = count.ip_rates.load_full();
    count.set_ip_rates(Arc::default());
    count.refine_ip_rates(&before, before.clone());
    assert!(now(&count, "A", ONE).unwrap().is_ok());
}

#[tokio::test]
async fn idle_connections_do_not_use_up_the_open_files() {
    let count = count(Admission {
        open_connections_max: 2,
        ..Admission::default()
    });
    let permits = [0; 3].map(|_| now(&count, "A", ONE).unwrap().unwrap());
    let leaving = permits
        .iter()
        .filter(|permit| permit.activity.eviction().now_or_never().is_some());
    assert_eq!(leaving.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn each_new_connection_replaces_one_idle_connection() {
    let count = count(Admission {
        open_connections_max: 2,
        ..Admission::default()
    });
    let [busy, mut idle] = [0; 2].map(|_| now(&count, "A", ONE).unwrap().unwrap());
    for _ in 0..3 {
        sleep(Duration::from_secs(1)).await;
        busy.activity.record_request(Instant::now());
        let new = now(&count, "A", ONE).unwrap().unwrap();
        let has_to_leave =
            [&busy, &idle, &new].map(|permit| permit.activity.eviction().now_or_never().is_some());
        assert_eq!(has_to_leave, [false, true, false]);
        idle = new;
    }
}

fn with_sasl(count: &Arc<ConnectionCount>, name: &str) -> ConnectionPermit {
    let listener = Arc::new(Listener {
        protocol: SecurityProtocol::SaslPlaintext,
        ..Listener::clone(&listener(name))
    });
    count.admit(&listener, ONE).now_or_never().unwrap().unwrap()
}

fn authenticated(count: &Arc<ConnectionCount>, name: &str) -> ConnectionPermit {
    let permit = with_sasl(count, name);
    permit.record_login();
    permit
}

fn is_evicted(permit: &ConnectionPermit) -> bool {
    permit.activity.eviction().now_or_never().is_some()
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_connections_do_not_displace_authenticated_ones() {
    for name in ["A", "BROKERS"] {
        let count = count(Admission {
            open_connections_max: 100,
            protected_listener: Some("BROKERS".to_owned()),
            ..Admission::default()
        });
        let idle = [0; 20].map(|_| authenticated(&count, name));
        sleep(Duration::from_secs(1)).await;

        let silent = [0; 200].map(|_| with_sasl(&count, name));

        assert!(!idle.iter().any(is_evicted));
        assert!(silent[..120].iter().all(is_evicted));
        assert!(!silent[120..].iter().any(is_evicted));
    }
}

#[tokio::test(start_paused = true)]
async fn new_clients_have_time_to_authenticate_at_the_limit() {
    let count = count(Admission {
        open_connections_max: 4,
        ..Admission::default()
    });
    let idle = [0; 4].map(|_| authenticated(&count, "A"));

    let new = [0; 2].map(|_| with_sasl(&count, "A"));
    assert_eq!(idle.each_ref().map(is_evicted), [true, true, false, false]);
    assert_eq!(new.each_ref().map(is_evicted), [false, false]);

    sleep(Duration::from_secs(10)).await;
    let _later = with_sasl(&count, "A");
    assert_eq!(idle.each_ref().map(is_evicted), [true, true, false, false]);
    assert_eq!(new.each_ref().map(is_evicted), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_flood_on_a_client_listener_does_not_interrupt_the_login_of_a_broker() {
    let count = count(Admission {
        open_connections_max: 100,
        protected_listener: Some("BROKERS".to_owned()),
        ..Admission::default()
    });
    let broker = with_sasl(&count, "BROKERS");

    let silent = [0; 200].map(|_| with_sasl(&count, "A"));

    assert!(!is_evicted(&broker) && is_evicted(&silent[0]));
}
