//! Connections from the coordinators to the other brokers of the cluster.

use std::sync::Arc;
use std::time::Duration;

use ottla_config::Address;
use ottla_metadata::Image;
use ottla_peers::brokers::BrokerPeers;
use ottla_peers::{Peer, PeerError, PeerSettings};
use tokio::sync::watch;

/// Connections to the other brokers, at the inter-broker listener.
pub struct OtherBrokers {
    pub node_id: i32,
    /// Time limit of each request.
    limit: Duration,
    listener: String,
    peers: BrokerPeers,
    /// Cluster metadata that this node has published.
    published: watch::Receiver<Arc<Image>>,
}

/// A registered broker that requests can be sent to.
pub struct OtherBroker {
    pub peer: Arc<Peer>,
    /// Time limit of a request.
    pub limit: Duration,

    id: i32,
    /// Broker epoch of its registration.
    epoch: i64,
    /// Offset of the metadata image in which the broker was looked up.
    looked_up_at: i64,
    published: watch::Receiver<Arc<Image>>,
}

impl OtherBrokers {
    pub fn new(
        node_id: i32,
        listener: String,
        limit: Duration,
        settings: PeerSettings,
        published: watch::Receiver<Arc<Image>>,
    ) -> Self {
        Self {
            node_id,
            limit,
            listener,
            peers: BrokerPeers::new(settings),
            published,
        }
    }

    /// Returns the broker; `None` if it is not registered or has no inter-broker listener.
    pub fn get(&self, image: &Image, broker_id: i32) -> Option<OtherBroker> {
        let broker = image.brokers.get(&broker_id)?;
        let endpoint = broker.endpoint(&self.listener)?;
        let address = Address {
            host: endpoint.host.clone(),
            port: endpoint.port,
        };

        Some(OtherBroker {
            peer: self.peers.registered(broker_id, broker.epoch, address),
            limit: self.limit,
            id: broker_id,
            epoch: broker.epoch,
            looked_up_at: image.offset,
            published: self.published.clone(),
        })
    }
}

impl OtherBroker {
    /// Waits for the response to a request, or until the controller fences the broker.
    ///
    /// A broker whose process is stopped or whose machine is unreachable keeps its connections
    /// open. Other brokers take over its partitions as soon as its session has expired, long before
    /// the request times out.
    pub async fn unless_fenced<T>(
        &self,
        response: impl Future<Output = Result<T, PeerError>>,
    ) -> Result<T, PeerError> {
        tokio::select! {
            biased;
            response = response => {
                if let Err(error) = &response {
                    self.peer.log_failure("request to another broker failed", error);
                }
                response
            }
            () = self.fenced() => {
                // Close the connection, so that later requests do not wait behind this one.
                self.peer.disconnect();
                Err(PeerError::Fenced { address: self.peer.address().clone() })
            }
        }
    }

    /// Returns when the broker is fenced, unregistered or registered by another process.
    async fn fenced(&self) {
        let is_gone = |image: &Arc<Image>| {
            let broker = image.brokers.get(&self.id);
            // Only a later image counts. The published one may still be older than the image in
            // which the broker was looked up, and show its previous registration.
            image.offset > self.looked_up_at
                && broker.is_none_or(|broker| broker.fenced || broker.epoch != self.epoch)
        };

        let mut published = self.published.clone();
        let is_stopping = published.wait_for(is_gone).await.is_err();
        if is_stopping {
            // The node is shutting down, so no further metadata arrives.
            std::future::pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::Delta;
    use ottla_metadata::image::Endpoint;
    use ottla_metadata::records::{FenceBrokerRecord, Record, RegisterBrokerRecord};
    use ottla_peers::Security;
    use ottla_peers::transactions::EndedTransaction;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    const LISTENER: &str = "INTERNAL";
    const BROKER: i32 = 2;
    const EPOCH: i64 = 5;
    const LIMIT: Duration = Duration::from_secs(3600);

    fn registered(port: u16) -> Record {
        let endpoint = Endpoint {
            name: LISTENER.to_owned(),
            host: "127.0.0.1".to_owned(),
            port,
            security_protocol: 0,
        };
        RegisterBrokerRecord {
            broker_id: BROKER,
            broker_epoch: EPOCH,
            end_points: vec![endpoint],
            fenced: false,
            ..RegisterBrokerRecord::default()
        }
        .into()
    }

    fn apply(image: &Image, record: &Record) -> Arc<Image> {
        let mut next = image.clone();
        let offset = image.offset + 1;
        next.apply(record, offset, &mut Delta::default()).unwrap();
        next.offset = offset;
        Arc::new(next)
    }

    /// Simulates a stopped process: the kernel accepts connections, but no request gets a response.
    #[tokio::test]
    async fn requests_to_a_fenced_broker_are_cancelled() {
        let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = hanging.local_addr().unwrap().port();
        let image = apply(&Image::empty(), &registered(port));
        let publisher = watch::Sender::new(image.clone());

        let settings = PeerSettings {
            client_id: "test".to_owned(),
            security: Arc::new(Security::none(LISTENER)),
            response_bytes_max: 1000,
        };
        let others = OtherBrokers::new(
            1,
            LISTENER.to_owned(),
            LIMIT,
            settings,
            publisher.subscribe(),
        );
        let broker = others.get(&image, BROKER).unwrap();

        let ended = EndedTransaction {
            producer_id: 1,
            producer_epoch: 0,
            committed: true,
            coordinator_epoch: 0,
            transaction_version: 2,
        };
        let request = broker.peer.write_txn_markers(&ended, &[], broker.limit);

        let fence = async {
            let (mut stream, _) = hanging.accept().await.unwrap();
            stream.read_i32().await.unwrap();
            let fence = FenceBrokerRecord {
                id: BROKER,
                epoch: EPOCH,
            };
            publisher.send_replace(apply(&image, &fence.into()));
            stream
        };

        let (response, _stream) = tokio::join!(broker.unless_fenced(request), fence);
        assert!(
            matches!(response, Err(PeerError::Fenced { .. })),
            "{response:?}"
        );
    }
}
