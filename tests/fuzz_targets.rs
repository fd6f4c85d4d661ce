//! Compiles the targets of `fuzz/` with a stable compiler and with the crates that the other tests
//! have already built.
//!
//! It also runs the targets for everything that is parsed before a login, with the same inputs in
//! every run. `OTTLA_FUZZ_RUNS` sets the number of inputs for each target.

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

/// Replaces the macro of libFuzzer, and turns the body of a target into an ordinary function.
macro_rules! fuzz_target {
    (|$data:ident: &[u8]| $body:block) => {
        pub fn run($data: &[u8]) $body
    };
}
use fuzz_target;

const MANIFEST: &str = include_str!("../fuzz/Cargo.toml");
const THIS_FILE: &str = include_str!("fuzz_targets.rs");

const DEFAULT_RUNS: usize = 1000;
/// Maximum number of changes that one input applies to a valid message.
const CHANGES_MAX: usize = 4;
/// Most targets select their valid message with the first byte of the input.
const MESSAGE_SELECTOR_BYTES: usize = 1;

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
        for name in imported_crates(&source) {
            let dependency = format!("\n{} =", name.replace('_', "-"));
            assert!(
                MANIFEST.contains(&dependency),
                "fuzz/Cargo.toml lacks {name}, which {path} uses"
            );
        }
    }
}

/// Returns the crates in the `use` declarations of a target that need an entry in the manifest.
fn imported_crates(source: &str) -> Vec<&str> {
    let mut crates = Vec::new();
    for line in source.lines() {
        let Some(path) = line.strip_prefix("use ") else {
            continue;
        };
        let Some((name, _)) = path.split_once("::") else {
            continue;
        };

        // `changes` is a module that the targets share.
        if name != "std" && name != "changes" {
            crates.push(name);
        }
    }
    crates
}

#[test]
fn changed_certificates_are_rejected() {
    // The bytes select a chain, one of its certificates, and the way in which it is changed.
    let selector_bytes = 3;
    run_with_random_input(certificate::run, selector_bytes);
}

#[test]
fn changed_kerberos_tokens_cause_no_panic() {
    run_with_random_input(gssapi::run, MESSAGE_SELECTOR_BYTES);
}

#[test]
fn changed_oauth_tokens_are_rejected() {
    run_with_random_input(oauth::run, MESSAGE_SELECTOR_BYTES);
}

#[test]
fn changed_plain_and_scram_messages_are_rejected() {
    run_with_random_input(sasl::run, MESSAGE_SELECTOR_BYTES);
}

/// Runs a target with many random inputs, and fails if it panics.
///
/// The first `selector_bytes` of an input select a valid message. The remaining bytes describe the
/// changes that the target applies to this message before it parses it.
fn run_with_random_input(target: fn(&[u8]), selector_bytes: usize) {
    let runs = env::var("OTTLA_FUZZ_RUNS").map_or(DEFAULT_RUNS, |runs| runs.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(1);

    for run in 0..runs {
        let change_count = 1 + run % CHANGES_MAX;
        let mut input = vec![0; selector_bytes + change_count * changes::CHANGE_BYTES];
        random.fill(&mut input);
        assert!(panic::catch_unwind(|| target(&input)).is_ok(), "{input:?}");
    }
}
