//! Compiles the targets of `fuzz/` with a stable compiler and with the crates that the other tests
//! have already built.
//!
//! It also runs the targets for everything that is parsed before a login, with the same inputs in
//! every run. `OTTLA_FUZZ_RUNS` sets their number.

// The targets have the attribute `no_main`, define an allocator, and report faults with panics.
// Several include the same module.
#![allow(unused_attributes, unsafe_code, clippy::panic, dead_code)]
#![allow(clippy::unwrap_used, clippy::duplicate_mod)]

// Makes `use libfuzzer_sys::fuzz_target` in the targets resolve to the macro below.
extern crate self as libfuzzer_sys;

use std::{env, fs, panic};

#[path = "../fuzz/fuzz_targets/certificate.rs"]
mod certificate;
#[path = "../fuzz/changes.rs"]
mod changes;
#[path = "../fuzz/fuzz_targets/filter.rs"]
mod filter;
#[path = "../fuzz/fuzz_targets/frame.rs"]
mod frame;
#[path = "../fuzz/fuzz_targets/gssapi.rs"]
mod gssapi;
#[path = "../fuzz/fuzz_targets/oauth.rs"]
mod oauth;
#[path = "../fuzz/fuzz_targets/record_batch.rs"]
mod record_batch;
#[path = "../fuzz/fuzz_targets/remote_segment.rs"]
mod remote_segment;
#[path = "../fuzz/fuzz_targets/request.rs"]
mod request;
#[path = "../fuzz/fuzz_targets/sasl.rs"]
mod sasl;

macro_rules! fuzz_target {
    (|$data:ident: &[u8]| $body:block) => {
        pub fn run($data: &[u8]) $body
    };
}
use fuzz_target;

const MANIFEST: &str = include_str!("../fuzz/Cargo.toml");
const THIS_FILE: &str = include_str!("fuzz_targets.rs");

#[test]
fn every_target_is_compiled_here_and_declared_with_its_dependencies() {
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/fuzz_targets")).unwrap() {
        let entry = entry.unwrap();
        let path = format!("fuzz_targets/{}", entry.file_name().display());
        assert!(THIS_FILE.contains(&path), "{path} is missing in this file");
        assert!(
            MANIFEST.contains(&path),
            "{path} is missing in fuzz/Cargo.toml"
        );

        let source = fs::read_to_string(entry.path()).unwrap();
        let imports = source
            .lines()
            .filter_map(|line| line.strip_prefix("use ")?.split_once("::"));
        for (name, _) in imports.filter(|(name, _)| !["std", "changes"].contains(name)) {
            let dependency = format!("\n{} =", name.replace('_', "-"));
            assert!(
                MANIFEST.contains(&dependency),
                "fuzz/Cargo.toml lacks {name}, which {path} uses"
            );
        }
    }
}

#[test]
fn changed_certificates_are_rejected() {
    run_with_random_input(certificate::run, 3);
}

#[test]
fn changed_kerberos_tokens_cause_no_panic() {
    run_with_random_input(gssapi::run, 1);
}

#[test]
fn changed_oauth_tokens_are_rejected() {
    run_with_random_input(oauth::run, 1);
}

#[test]
fn changed_plain_and_scram_messages_are_rejected() {
    run_with_random_input(sasl::run, 1);
}

/// Each input has `choice_bytes` that select a valid message, and one to four changes of it.
fn run_with_random_input(target: fn(&[u8]), choice_bytes: usize) {
    let runs = env::var("OTTLA_FUZZ_RUNS").map_or(1000, |runs| runs.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(1);

    for run in 0..runs {
        let mut input = vec![0; choice_bytes + changes::CHANGE_BYTES * (1 + run % 4)];
        random.fill(&mut input);
        assert!(panic::catch_unwind(|| target(&input)).is_ok(), "{input:?}");
    }
}
