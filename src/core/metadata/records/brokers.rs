//! Records about brokers and controllers: registration, fencing, changes and unregistration.

use ottla_base::{Uuid, record_schema};

record_schema! {
    /// Registers a broker. The offset of this record is its broker epoch.
    pub struct RegisterBrokerRecord: versions 0..=4, flexible 0.. {
        broker_id: i32;
        is_migrating_zk_broker: bool, versions 2..;
        /// Random id for each start of the process.
        incarnation_id: Uuid;
        broker_epoch: i64;
        end_points: Vec<EndPointRecord>;
        features: Vec<FeatureRangeRecord>;
        rack: Option<String>;
        fenced: bool = true;
        in_controlled_shutdown: bool, versions 1..;
        log_dirs: Vec<Uuid>, versions 3.., tag 0;
        /// Null until the broker has reported its cordoned log directories.
        cordoned_log_dirs: Option<Vec<Uuid>>, versions 4.., tag 1;
    }

    /// A listener of a node.
    pub struct EndPointRecord {
        name: String;
        host: String;
        port: u16;
        /// 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
        security_protocol: i16;
    }

    /// The levels of a feature that a node supports.
    pub struct FeatureRangeRecord {
        name: String;
        min_supported_version: i16;
        max_supported_version: i16;
    }

    pub struct UnregisterBrokerRecord: versions 0..=0, flexible 0.. {
        broker_id: i32;
        broker_epoch: i64;
    }

    /// Fences a broker in clusters before 3.3. Still supported in old logs.
    pub struct FenceBrokerRecord: versions 0..=0, flexible 0.. {
        id: i32;
        epoch: i64;
    }

    /// Unfences a broker in clusters before 3.3. Still supported in old logs.
    pub struct UnfenceBrokerRecord: versions 0..=0, flexible 0.. {
        id: i32;
        epoch: i64;
    }

    /// Changed fields of a broker's registration.
    pub struct BrokerRegistrationChangeRecord: versions 0..=3, flexible 0.. {
        broker_id: i32;
        broker_epoch: i64;
        /// -1 unfence, 0 no change, 1 fence.
        fenced: i8, tag 0;
        /// 1 starts a controlled shutdown, 0 no change.
        in_controlled_shutdown: i8, versions 1.., tag 1;
        /// Online log directories; empty means no change.
        log_dirs: Vec<Uuid>, versions 2.., tag 2;
        /// Null means no change.
        cordoned_log_dirs: Option<Vec<Uuid>>, versions 3.., tag 3;
    }

    pub struct RegisterControllerRecord: versions 0..=0, flexible 0.. {
        controller_id: i32;
        incarnation_id: Uuid;
        zk_migration_ready: bool;
        end_points: Vec<EndPointRecord>;
        features: Vec<FeatureRangeRecord>;
    }

    pub struct UnregisterControllerRecord: versions 0..=0, flexible 0.. {
        controller_id: i32;
    }
}

impl BrokerRegistrationChangeRecord {
    /// Value of `fenced` that fences the broker.
    pub(crate) const FENCE: i8 = 1;
    /// Value of `fenced` that unfences the broker.
    pub(crate) const UNFENCE: i8 = -1;
    /// Value of `in_controlled_shutdown` that starts a controlled shutdown.
    pub(crate) const BEGIN_SHUTDOWN: i8 = 1;

    /// Returns the lowest version that supports the fields in use. Kafka writes this version, so
    /// that older nodes can read the record.
    pub(super) fn lowest_version(&self) -> i16 {
        if self.cordoned_log_dirs.is_some() {
            3
        } else if !self.log_dirs.is_empty() {
            2
        } else if self.in_controlled_shutdown == Self::BEGIN_SHUTDOWN {
            1
        } else {
            0
        }
    }
}
