//! Formats of tiered storage, without I/O. They are those of Aiven's `RemoteStorageManager` for
//! Apache Kafka, "the plugin". A remote segment consists of three objects:
//!
//! ```text
//! <prefix><topic>-<topic id>/<partition>/<start offset>-<segment id>
//!     .log            the segment file, in chunks
//!     .indexes        its indexes, joined
//!     .rsm-manifest   positions and keys; written last
//! ```
//!
//! The errors are sentences about an object. The caller adds its key.

pub mod chunks;
pub mod encryption;
pub mod indexes;
pub mod manifest;
pub mod records;

pub type Result<T> = std::result::Result<T, String>;
