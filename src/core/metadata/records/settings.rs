//! Records about configs, client quotas, feature levels and producer ids.

use ottla_base::record_schema;

record_schema! {
    /// Sets or deletes one dynamic config.
    pub struct ConfigRecord: versions 0..=0, flexible 0.. {
        /// 2 topic, 4 broker, 16 client metrics, 32 group.
        resource_type: i8;
        /// Empty for the defaults of all brokers.
        resource_name: String;
        name: String;
        /// Null deletes the config.
        value: Option<String>;
    }

    /// Sets or removes one quota of an entity.
    pub struct ClientQuotaRecord: versions 0..=0, flexible 0.. {
        entity: Vec<QuotaEntityRecord>;
        key: String;
        value: f64;
        remove: bool;
    }

    /// One part of a quota entity: a user, a client id or an IP address.
    pub struct QuotaEntityRecord {
        entity_type: String;
        /// Null is the default of the entity type.
        entity_name: Option<String>;
    }

    /// Finalizes the level of a feature.
    pub struct FeatureLevelRecord: versions 0..=0, flexible 0.. {
        name: String;
        /// 0 removes the feature.
        feature_level: i16;
    }

    /// Allocates a block of producer ids to a broker.
    pub struct ProducerIdsRecord: versions 0..=0, flexible 0.. {
        broker_id: i32;
        broker_epoch: i64 = -1;
        /// First producer id that is not allocated yet.
        next_producer_id: i64;
    }
}
