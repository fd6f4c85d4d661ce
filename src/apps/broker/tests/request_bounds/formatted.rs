//! Formats a single node. `every_version_tests.rs` also includes this file.

use std::path::Path;
use std::sync::Arc;

use ottla_base::Uuid;
use ottla_config::{BrokerConfig, Source};
use ottla_kraft::format::{FormatOptions, InitialVoter, format};

/// Formats a log directory in `folder`, and returns the configuration of its node.
pub fn config(folder: &Path, settings: &[(&str, &str)]) -> Arc<BrokerConfig> {
    let data = folder.join("data");
    let own = [
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        ),
        ("log.dirs", data.to_str().unwrap()),
    ];
    let settings = own.iter().chain(settings);
    let overrides =
        Vec::from_iter(settings.map(|&(key, value)| (key.to_owned(), value.to_owned())));
    let source = Source {
        file: None,
        overrides: &overrides,
        environment: &|_| None,
    };
    let config = BrokerConfig::load(&source).unwrap();

    let options = FormatOptions {
        cluster_id: "single-node-000000000w".to_owned(),
        node_id: config.node_id,
        log_dirs: config.log_dirs.clone(),
        metadata_log_dir: config.metadata_log_dir.clone(),
        controller_listener: "CONTROLLER".to_owned(),
        is_dynamic_quorum: true,
        initial_voters: vec![InitialVoter {
            id: config.node_id,
            host: "127.0.0.1".to_owned(),
            port: 9093,
            directory_id: Uuid::nil(),
        }],
        ..FormatOptions::default()
    };
    format(&options).unwrap();
    Arc::new(config)
}
