//! Record data that remains in a file until it is written to the socket.

use std::fs::File;
use std::sync::Arc;

/// A range of an open file. The file descriptor keeps the data readable if the file is deleted, so
/// retention does not affect fetch responses in flight.
#[derive(Clone, Debug)]
pub struct FileSlice {
    pub file: Arc<File>,
    pub position: u64,
    pub len: usize,
}
