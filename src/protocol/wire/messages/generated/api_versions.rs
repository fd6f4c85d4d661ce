//! ApiVersions, versions 0-5. Written by `generate.py`.

use ottla_base::record_schema;

record_schema! {
    pub struct ApiVersionsRequest: versions 0..=5, flexible 3.. {
        client_software_name: String, versions 3..;
        client_software_version: String, versions 3..;
        cluster_id: Option<String>, versions 5..;
        node_id: i32 = -1, versions 5..;
    }
}
