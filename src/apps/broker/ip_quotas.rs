//! Applies the quota `connection_creation_rate` from the metadata to the listeners.

use std::net::IpAddr;
use std::sync::Arc;

use ottla_kraft::metadata_publisher::Subscriber;
use ottla_metadata::image::ClientQuotas;
use ottla_metadata::{Delta, Image};
use ottla_net::{ConnectionCounts, IpRates};
use tokio::net::lookup_host;
use tokio::runtime::Handle;
use tracing::warn;

/// Metadata subscriber that limits the rate of new connections for each IP address.
pub(super) struct IpQuotas {
    pub connections: ConnectionCounts,
    pub runtime: Handle,
}

impl Subscriber for IpQuotas {
    fn apply(&mut self, image: &Arc<Image>, delta: &Delta) {
        if !delta.client_quotas {
            return;
        }

        let (rates, host_rates) = rates(&image.client_quotas);
        let rates = Arc::new(rates);
        self.connections.set_ip_rates(&rates);

        // A DNS lookup can be slow, and must not delay the other subscribers.
        if !host_rates.is_empty() {
            let connections = self.connections.clone();
            self.runtime
                .spawn(add_host_rates(connections, rates, host_rates));
        }
    }
}

/// Resolves the host names and adds their quotas to `rates`, unless a later metadata change has
/// replaced `rates` in the meantime.
async fn add_host_rates(
    connections: ConnectionCounts,
    rates: Arc<IpRates>,
    host_rates: Vec<(String, f64)>,
) {
    let mut refined = IpRates::clone(&rates);
    for (name, rate) in host_rates {
        let Some(ip) = first_address(&name).await else {
            warn!(
                name,
                "ignored connection_creation_rate quota: host name cannot be resolved"
            );
            continue;
        };
        refined.by_ip.insert(ip, rate);
    }

    connections.refine_ip_rates(&rates, &Arc::new(refined));
}

/// Returns the connection rate quotas for IP addresses, and separately those for host names, which
/// the caller must resolve.
fn rates(quotas: &ClientQuotas) -> (IpRates, Vec<(String, f64)>) {
    let mut rates = IpRates::default();
    let mut host_rates = Vec::new();

    for (entity, values) in quotas.iter() {
        let [(kind, host)] = entity.parts() else {
            continue;
        };
        if kind != "ip" {
            continue;
        }
        let Some(&rate) = values.get("connection_creation_rate") else {
            continue;
        };

        // An entity without a name is the default for all other addresses.
        let Some(host) = host.as_deref() else {
            rates.others = Some(rate);
            continue;
        };
        if let Ok(ip) = host.parse::<IpAddr>() {
            rates.by_ip.insert(ip.to_canonical(), rate);
        } else {
            host_rates.push((host.to_owned(), rate));
        }
    }

    (rates, host_rates)
}

async fn first_address(name: &str) -> Option<IpAddr> {
    let address = lookup_host((name, 0)).await.ok()?.next()?;
    Some(address.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use ottla_metadata::image::QuotaEntity;

    use super::*;

    #[test]
    fn host_names_are_resolved_and_addresses_used_directly() {
        let mut image = Image::empty();
        for (kind, host, key) in [
            ("ip", None, "connection_creation_rate"),
            ("ip", Some("::ffff:10.0.0.1"), "connection_creation_rate"),
            ("ip", Some("localhost"), "connection_creation_rate"),
            ("user", Some("10.0.0.2"), "producer_byte_rate"),
        ] {
            let entity = QuotaEntity::new(vec![(kind.to_owned(), host.map(str::to_owned))]);
            let record = entity.to_record(key, Some(5.0)).into();
            let offset = image.offset + 1;
            image.apply(&record, offset, &mut Delta::default()).unwrap();
        }

        let (rates, names) = rates(&image.client_quotas);

        assert_eq!(rates.others, Some(5.0));
        assert_eq!(
            rates.by_ip.into_iter().collect::<Vec<_>>(),
            [([10, 0, 0, 1].into(), 5.0)]
        );
        assert_eq!(names, [("localhost".to_owned(), 5.0)]);
    }
}
