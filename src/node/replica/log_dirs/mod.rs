//! Log directories: their I/O queues, moves between them, and replicas on a full disk.

pub(crate) mod dir_io;
pub mod dir_moves;
pub(crate) mod unwritable;
