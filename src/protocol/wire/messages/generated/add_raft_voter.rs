//! AddRaftVoter, versions 0-1. Written by `generate.py`.

use ottla_base::{Uuid, record_schema};

record_schema! {
    pub struct AddRaftVoterRequest: versions 0..=1, flexible 0.. {
        cluster_id: Option<String> = Some(Default::default());
        timeout_ms: i32;
        voter_id: i32;
        voter_directory_id: Uuid;
        listeners: Vec<Listener>;
        ack_when_committed: bool = true, versions 1..;
    }

    pub struct Listener {
        name: String;
        host: String;
        port: u16;
    }
}
