//! Converts Kafka's connection settings to the limits of the network server (`ottla_net`).
//!
//! `NetLimits` holds the sizes and timeouts, which are fixed at startup. Its `Admission` holds the
//! limits on the number and the rate of connections, which dynamic configs can change.

use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{BrokerConfig, EffectiveConfig, Key, Listener, Settings, keys};
use ottla_net::{Admission, ListenerAdmission, NetLimits};
use ottla_quota::Windows;
use tracing::warn;

use super::machine;

/// Without `queued.max.request.bytes`, the limit for large requests is the available memory divided
/// by this number.
const REQUESTS_MEMORY_DIVISOR: usize = 4;
/// The limit for unread responses is the available memory divided by this number.
const UNSENT_MEMORY_DIVISOR: usize = 8;
/// The limit for the unauthenticated connections of a listener is the available memory divided by
/// this number.
const LOGINS_MEMORY_DIVISOR: usize = 16;

const SEND_BUFFER: Key<i32> = keys::SOCKET_SEND_BUFFER_BYTES;

/// Returns the limits at startup, which come only from the configuration file.
pub(super) fn of(config: &Arc<BrokerConfig>) -> NetLimits {
    let defaults = NetLimits::default();
    let memory_bytes = machine::memory_bytes();
    let part_of_memory = |divisor: usize| memory_bytes.map(|bytes| bytes / divisor);

    let request_bytes_max =
        usize::try_from(config.get(keys::SOCKET_REQUEST_MAX_BYTES)).unwrap_or(usize::MAX);
    let all_request_bytes_max = match usize::try_from(config.get(keys::QUEUED_MAX_REQUEST_BYTES)) {
        Ok(bytes) if bytes > 0 => Some(bytes),
        // Zero and negative values select the default.
        _ => part_of_memory(REQUESTS_MEMORY_DIVISOR),
    };

    // By default, connections from the same machine have their own send buffer size.
    let local_send_buffer_bytes = match config.raw_value(SEND_BUFFER.name()) {
        None => defaults.local_send_buffer_bytes,
        // Any explicit value, including -1 for the system default, also applies to connections
        // from the same machine.
        Some(_) => None,
    };
    let admission =
        ConnectionLimits::default().admission(&EffectiveConfig::of_file(config.clone()));

    NetLimits {
        request_bytes_max,
        all_request_bytes_max,
        all_unsent_bytes_max: part_of_memory(UNSENT_MEMORY_DIVISOR).unwrap_or(usize::MAX),
        all_login_bytes_max: part_of_memory(LOGINS_MEMORY_DIVISOR)
            .unwrap_or(defaults.all_login_bytes_max),
        admission,
        idle_max: idle_max(config.get(keys::CONNECTIONS_MAX_IDLE_MS)),
        send_buffer_bytes: buffer_bytes(config, SEND_BUFFER),
        local_send_buffer_bytes,
        receive_buffer_bytes: buffer_bytes(config, keys::SOCKET_RECEIVE_BUFFER_BYTES),
        listen_backlog: listen_backlog(config).unwrap_or(defaults.listen_backlog),
        is_dual_stack: !config.prefers_ipv4_stack(),
        ..defaults
    }
}

/// Reads the dynamic connection limits. Caches the per-host overrides, because resolving their host
/// names can be slow.
#[derive(Default)]
pub(super) struct ConnectionLimits {
    overrides_text: String,
    overrides: HashMap<IpAddr, usize>,
}

impl ConnectionLimits {
    /// Returns the limits for new connections. Blocks on DNS if the per-host overrides have
    /// changed.
    pub fn admission(&mut self, config: &EffectiveConfig) -> Admission {
        let text = config.get(keys::MAX_CONNECTIONS_PER_IP_OVERRIDES);
        if text != self.overrides_text {
            self.overrides = parse_overrides(&text);
            self.overrides_text = text;
        }

        admission(config, self.overrides.clone())
    }
}

fn admission(
    config: &EffectiveConfig,
    connections_per_ip_overrides: HashMap<IpAddr, usize>,
) -> Admission {
    let listeners = &config.node().listeners;
    let of_listener = |listener: &Listener| {
        let limits = listener_admission(
            config.of_listener(&listener.name, keys::MAX_CONNECTIONS),
            config.of_listener(&listener.name, keys::MAX_CONNECTION_CREATION_RATE),
        );
        (listener.name.clone(), limits)
    };

    // As in Kafka, the inter-broker listener is exempt from the broker-wide limits only if there
    // are other broker listeners.
    let protected_listener = if listeners.broker().count() > 1 {
        Some(listeners.inter_broker.clone())
    } else {
        None
    };

    let is_combined = config.node().is_broker && config.node().is_controller;
    let (open_connections_max, open_controller_connections_max) =
        connections_max(machine::open_files_max(), is_combined);

    Admission {
        all: listener_admission(
            config.get(keys::MAX_CONNECTIONS),
            config.get(keys::MAX_CONNECTION_CREATION_RATE),
        ),
        listeners: listeners.all.iter().map(of_listener).collect(),
        protected_listener,
        connections_per_ip_max: usize::try_from(config.get(keys::MAX_CONNECTIONS_PER_IP))
            .unwrap_or(usize::MAX),
        connections_per_ip_overrides,
        open_connections_max,
        open_controller_connections_max,
        windows: Windows::new(
            config.get(keys::QUOTA_WINDOW_NUM),
            config.get(keys::QUOTA_WINDOW_SIZE_SECONDS),
        ),
    }
}

/// Returns how many connections may be open on the broker listeners, and how many on the controller
/// listeners (decision 38).
fn connections_max(open_files_max: usize, is_combined: bool) -> (usize, usize) {
    // Segments and connections to other nodes need descriptors too. They get a tenth of the limit
    // but at least 1024, unless that is more than a third.
    let reserve = (open_files_max / 10).max(1024).min(open_files_max / 3);
    let rest = open_files_max - reserve;

    if is_combined {
        // The controller listeners get a share of the same size as the reserve.
        (rest - reserve, reserve)
    } else {
        // The node has only one kind of listener, so only one of the two limits applies.
        (rest, rest)
    }
}

fn listener_admission(connections_max: i32, creation_rate_max: i32) -> ListenerAdmission {
    ListenerAdmission {
        connections_max: usize::try_from(connections_max).unwrap_or(usize::MAX),
        creation_rate_max: f64::from(creation_rate_max),
    }
}

/// Returns a socket buffer size only if it is configured explicitly. Applying Kafka's default of
/// 100 KiB would disable the kernel's automatic buffer sizing, which performs better on every
/// network.
fn buffer_bytes(config: &BrokerConfig, key: Key<i32>) -> Option<usize> {
    // Return `None` if the key is not set, and below if it is -1, which selects the system default.
    config.raw_value(key.name())?;
    usize::try_from(config.get(key)).ok()
}

/// Returns the listen backlog only if it is configured explicitly. Kafka's default of 50 drops
/// connections when all clients of a broker reconnect at once, and each of these clients then waits
/// a second before it retries.
fn listen_backlog(config: &BrokerConfig) -> Option<i32> {
    const KEY: Key<i32> = keys::SOCKET_LISTEN_BACKLOG_SIZE;
    config.raw_value(KEY.name())?;
    Some(config.get(KEY))
}

fn idle_max(ms: i64) -> Duration {
    // A negative time means "never". A year has the same effect and can be added to a clock without
    // overflow.
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
    u64::try_from(ms).map_or(YEAR, |ms| Duration::from_millis(ms).min(YEAR))
}

/// Parses `host:count,host:count`. Host names are resolved once, when the setting is read, as in
/// Kafka.
fn parse_overrides(text: &str) -> HashMap<IpAddr, usize> {
    let parse_entry = |entry: &str| {
        let (host, count) = entry.trim().rsplit_once(':')?;
        let address = resolve(host.trim_matches(['[', ']']))?;
        Some((address, count.parse().ok()?))
    };
    text.split(',').filter_map(parse_entry).collect()
}

fn resolve(host: &str) -> Option<IpAddr> {
    if let Ok(address) = host.parse() {
        return Some(address);
    }

    match (host, 0).to_socket_addrs() {
        // As in Java, IPv4 is preferred.
        Ok(addresses) => addresses
            .map(|address| address.ip())
            .min_by_key(IpAddr::is_ipv6),
        Err(error) => {
            warn!(
                host,
                %error,
                "ignored entry of max.connections.per.ip.overrides: host name cannot be resolved"
            );
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_a_reserve_of_file_descriptors() {
        assert_eq!(connections_max(20_000, false), (18_000, 18_000));
        assert_eq!(connections_max(20_000, true), (16_000, 2_000));
        assert_eq!(connections_max(4_096, true), (2_048, 1_024));
        assert_eq!(connections_max(300, true), (100, 100));
    }

    #[test]
    fn host_names_are_resolved() {
        assert!(resolve("localhost").is_some_and(|address| address.is_loopback()));
        assert_eq!(resolve("::1"), Some(IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])));
        assert_eq!(resolve("10.0.0.1"), Some(IpAddr::from([10, 0, 0, 1])));
    }
}
