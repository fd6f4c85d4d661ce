//! Compiles the targets of `fuzz/` with a stable compiler and with the crates that the other tests have already built.

// The targets have the attribute `no_main`, define an allocator, and report faults with panics. Nothing calls them here.
#![allow(unused_attributes, unsafe_code, clippy::panic, dead_code)]

// Makes `use libfuzzer_sys::fuzz_target` in the targets resolve to the macro below.
extern crate self as libfuzzer_sys;

use std::fs;

#[path = "../fuzz/fuzz_targets/filter.rs"]
mod filter;
#[path = "../fuzz/fuzz_targets/frame.rs"]
mod frame;
#[path = "../fuzz/fuzz_targets/gssapi.rs"]
mod gssapi;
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
        fn run($data: &[u8]) $body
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
        assert!(MANIFEST.contains(&path), "{path} is missing in fuzz/Cargo.toml");
        let source = fs::read_to_string(entry.path()).unwrap();
        let imports = source
            .lines()
            .filter_map(|line| line.strip_prefix("use ")?.split_once("::"));
        for (name, _) in imports.filter(|(name, _)| *name != "std") {
            let dependency = format!("\n{} =", name.replace('_', "-"));
            assert!(
                MANIFEST.contains(&dependency),
                "fuzz/Cargo.toml lacks {name}, which {path} uses"
            );
        }
    }
}
