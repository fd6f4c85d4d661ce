//! Delivery state of the offsets in a share partition (KIP-932). The partition leader, the share
//! coordinator and the coordinator's log use the same format.

use crate::record_schema;

record_schema! {
    /// A range of offsets with the same state. Both ends are inclusive.
    #[derive(Copy, Eq)]
    pub struct StateBatch {
        first_offset: i64;
        last_offset: i64;
        /// 0 available, 2 acknowledged, 3 archiving, 4 archived.
        delivery_state: i8;
        delivery_count: i16;
    }
}
