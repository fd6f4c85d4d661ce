//! WriteTxnMarkers, versions 1-2. Written by `generate.py`.

use ottla_base::record_schema;

record_schema! {
    pub struct WriteTxnMarkersRequest: versions 1..=2, flexible 1.. {
        markers: Vec<WritableTxnMarker>;
    }

    pub struct WritableTxnMarker {
        producer_id: i64;
        producer_epoch: i16;
        transaction_result: bool;
        topics: Vec<WritableTxnMarkerTopic>;
        coordinator_epoch: i32;
        transaction_version: i8, versions 2..;
    }

    pub struct WritableTxnMarkerTopic {
        name: String;
        partition_indexes: Vec<i32>;
    }
}
