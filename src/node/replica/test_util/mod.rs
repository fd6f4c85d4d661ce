//! Temporary nodes and directories for tests, including those of other crates.

pub mod test_dirs;
pub mod test_node;
