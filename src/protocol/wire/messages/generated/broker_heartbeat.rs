//! BrokerHeartbeat, versions 0-2. Written by `generate.py`.

use bytes::Bytes;
use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct BrokerHeartbeatRequest: versions 0..=2, flexible 0.. {
        broker_id: i32;
        broker_epoch: i64 = -1;
        current_metadata_offset: i64;
        want_fence: bool;
        want_shut_down: bool;
        offline_log_dirs: Vec<Uuid>, versions 1.., tag 0;
        cordoned_log_dirs: Option<Vec<Uuid>>, versions 2.., tag 1;
        ottla_replica_report: Option<Bytes>, tag 20308;
    }
}
