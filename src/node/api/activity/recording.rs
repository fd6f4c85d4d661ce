//! Counts the requests of clients in the counters of their connection, and records *refusals*:
//! requests that were rejected or throttled, which operators can list.
//!
//! Connections of other brokers have no counters. A connection gets them only when a request shows
//! that it belongs to a client. Its counts go to its *application*: all connections with the same
//! principal and the same client id, apart from a trailing number or UUID.

use std::sync::{Arc, Weak};

use kafka_protocol::messages::ApiKey;
use ottla_activity::{Cause, ClientInstance, ConnectionCounters, ResourceKind, shortened};
use ottla_base::{ErrorCode, Uuid};
use ottla_metadata::image::Topic;
use ottla_wire::TopicKey;

use crate::authorizer::{Operation, Resource};
use crate::table::{Class, Row};
use crate::{Ctx, Node};

/// APIs that do not show that a connection belongs to a client: they precede authentication, or
/// other brokers use them too. The Fetch handler recognizes consumers itself.
const UNSPECIFIC_APIS: [i16; 7] = [
    ApiKey::Fetch as i16,
    ApiKey::ApiVersions as i16,
    ApiKey::SaslHandshake as i16,
    ApiKey::SaslAuthenticate as i16,
    ApiKey::ListOffsets as i16,
    ApiKey::OffsetForLeaderEpoch as i16,
    ApiKey::AddPartitionsToTxn as i16,
];

/// Part of the state of a connection. Collects its counters when the connection has closed and its
/// last request has completed.
struct Registration {
    node: Weak<Node>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Some(node) = self.node.upgrade() else {
            return;
        };

        let image = node.image.load_full();
        let now_ms = node.clock.now_ms();
        let topic_name = |id| image.topics.by_id(id).map(|topic| topic.name.clone());

        let mut clients = node.activity.clients.lock();
        clients.close(self.id, &topic_name, now_ms);
    }
}

impl Ctx {
    /// Returns the counters of the connection; `None` unless it belongs to a client.
    pub(crate) fn counters(&self) -> Option<&ConnectionCounters> {
        self.connection.counters.get().map(|counters| &**counters)
    }

    /// Counts a request. The first request that only clients send registers the connection.
    pub(crate) fn record_request(&self, row: &Row) {
        if let Some(counters) = self.counters() {
            counters.record_request(self.api_key, self.api_version);
        } else if row.class != Class::Peer && !UNSPECIFIC_APIS.contains(&row.key) {
            self.register_client();
        }
    }

    /// Creates the counters of the connection, and counts this request. Its client id applies to
    /// all later requests. Does nothing on controller listeners, or before the authentication,
    /// because the counters belong to a principal.
    #[cold]
    pub(crate) fn register_client(&self) {
        let connection = &self.connection;
        if connection.listener.is_controller || !connection.principal.is_known() {
            return;
        }

        let counters = connection.counters.get_or_init(|| self.open_counters());
        counters.record_request(self.api_key, self.api_version);
    }

    /// Adds the connection to the table of clients, until the connection is dropped.
    fn open_counters(&self) -> Arc<ConnectionCounters> {
        let connection = &self.connection;
        let instance = ClientInstance {
            client_id: self.client_id().to_owned(),
            host: connection.peer_addr.ip().to_canonical(),
            listener: connection.listener.name.clone(),
            software: connection.client_software.get().cloned(),
        };
        let principal: &str = &connection.principal;
        let now_ms = self.now_ms();

        let clients = &self.node.activity.clients;
        let (id, counters) = clients.lock().open(principal, instance, now_ms);

        let node = Arc::downgrade(&self.node);
        connection
            .state
            .with(|slot: &mut Option<Registration>| *slot = Some(Registration { node, id }));

        counters
    }

    /// Returns whether the client may be a member of the group and commit its offsets. If so, the
    /// group counts as active, and as a group of the client's application.
    pub(crate) fn authorize_member(&self, group_id: &str) -> bool {
        let is_allowed = self.authorize(Operation::Read, Resource::Group, group_id);
        if is_allowed && let Some(counters) = self.counters() {
            counters.record_group(group_id);
        }
        is_allowed
    }

    /// Counts an error of Produce, under the nil id if the topic does not exist. A batch that is
    /// too large is also listed as a refusal.
    #[cold]
    pub(crate) fn record_write_error(&self, topic: &TopicKey, error: ErrorCode) {
        let topic = self.find_topic(topic);
        if let Some(counters) = self.counters() {
            let topic_id = topic.as_ref().map_or(Uuid::nil(), |topic| topic.id);
            counters.record_write_error(topic_id, error);
        }

        let is_too_large = matches!(
            error,
            ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge
        );
        if is_too_large && let Some(topic) = topic {
            let topic = topic.name.to_string();
            self.record_refusal(Cause::RecordTooLarge { topic });
        }
    }

    /// Counts an error of Fetch, under the nil id if the topic does not exist.
    #[cold]
    pub(crate) fn record_read_error(&self, topic: &TopicKey, error: ErrorCode) {
        if let Some(counters) = self.counters() {
            let topic_id = self.find_topic(topic).map_or(Uuid::nil(), |topic| topic.id);
            counters.record_read_error(topic_id, error);
        }
    }

    #[cold]
    pub(crate) fn record_throttle(&self, row: &Row, time_ms: u64) {
        if let Some(counters) = self.counters() {
            counters.record_throttle(time_ms);
        }

        let api = row.name.to_owned();
        self.record_refusal(Cause::Quota { api });
    }

    #[cold]
    pub(crate) fn record_denial(&self, operation: Operation, resource: Resource, name: &str) {
        let resource = match resource {
            Resource::Topic => ResourceKind::Topic,
            Resource::Group => ResourceKind::Group,
            Resource::Cluster => ResourceKind::Cluster,
            Resource::TransactionalId => ResourceKind::TransactionalId,
            Resource::DelegationToken => ResourceKind::DelegationToken,
            Resource::User => ResourceKind::User,
        };

        self.record_refusal(Cause::Acl {
            operation: format!("{operation:?}"),
            resource,
            name: name.to_owned(),
        });
    }

    pub(crate) fn record_refusal(&self, cause: Cause) {
        let mut client = self.connection.refused_client();
        // A request can cause a refusal for each of its elements, so a long client id must not be
        // copied.
        client.client_id = Some(shortened(self.client_id()).to_owned());
        self.node.record_refusal(client, cause);
    }

    fn find_topic(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let image = self.image();
        let topic = match key {
            TopicKey::Name(name) => image.topics.by_name(name),
            TopicKey::Id(id) => image.topics.by_id(*id),
        };
        topic.cloned()
    }
}
