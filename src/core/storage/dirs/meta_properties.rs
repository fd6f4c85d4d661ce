//! `meta.properties`: cluster id, node id and directory id of a log directory.
//!
//! Version 1 is used by KRaft. Version 0 (`broker.id`) is from ZooKeeper-based brokers; clusters
//! that were migrated may still have it.

use std::collections::HashMap;
use std::path::Path;

use ottla_base::{Uuid, ids};
use ottla_config::properties;

use crate::disk::Disk;
use crate::error::{Result, StorageError};

pub const FILE_NAME: &str = "meta.properties";
/// The file in which `ottla zookeeper import` lists its changes. The import is complete when
/// `meta.properties` has version 1.
pub const IMPORT_JOURNAL: &str = "zookeeper-import.json";
/// The file with which an operator marks a copy of a log directory for `ottla zookeeper rehearse`.
pub const REHEARSAL_MARKER: &str = "ottla-rehearsal";

/// Identity shared by all log directories of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// Usually 22 characters of Base64, but Kafka allows any text.
    pub cluster_id: String,
    pub node_id: i32,
}

/// The content of `meta.properties`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaProperties {
    pub identity: ClusterIdentity,
    pub directory_id: Uuid,
}

/// The node to which a log directory belongs. It is checked before anything in the directory is
/// changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub node_id: i32,
    /// Whether the file was written by a ZooKeeper-based broker.
    pub is_of_zookeeper: bool,
}

impl Owner {
    /// Reads the file without changing anything. Returns `None` if the directory is not formatted.
    pub fn read(dir: &Path) -> Result<Option<Self>> {
        Ok(read_fields(dir)?.map(|fields| Self {
            node_id: fields.meta.identity.node_id,
            is_of_zookeeper: fields.is_of_zookeeper,
        }))
    }
}

impl MetaProperties {
    /// Advice for an operator who has to write the file again.
    pub const REQUIRED_KEYS: &str = "it needs version=1, node.id, and the cluster.id of the other \
        nodes. A controller also needs its previous directory.id, which `ottla cluster quorum` \
        shows";

    /// Reads the file. Returns `None` if the directory is not formatted.
    pub fn read(dir: &Path) -> Result<Option<Self>> {
        Ok(read_fields(dir)?.map(|fields| fields.meta))
    }

    /// Fails if the file is readable but invalid. A missing file and I/O errors say nothing about
    /// its contents.
    pub fn validate(dir: &Path) -> Result<()> {
        match read_fields(dir) {
            Ok(_) => Ok(()),
            // `InvalidData` means that the file is not UTF-8.
            Err(StorageError::Io { source, .. })
                if source.kind() != std::io::ErrorKind::InvalidData =>
            {
                Ok(())
            }
            Err(error) => Err(StorageError::Directory(format!(
                "{error}. Correct the file: {}",
                Self::REQUIRED_KEYS
            ))),
        }
    }

    /// Like [`MetaProperties::read`], and adds a missing directory id.
    pub(super) fn read_or_complete(disk: &Disk) -> Result<Self> {
        let dir = disk.root();
        let Some(fields) = read_fields(dir)? else {
            return Err(StorageError::Directory(format!(
                "{} holds no {FILE_NAME}: it has not been formatted",
                dir.display()
            )));
        };

        if !fields.has_directory_id {
            // A broker in a migration may return to ZooKeeper, which requires version 0.
            fields.meta.write_version(disk, fields.is_of_zookeeper)?;
        }
        Ok(fields.meta)
    }

    /// Writes the file into the directory of `disk`.
    pub fn write(&self, disk: &Disk) -> Result<()> {
        self.write_version(disk, false)
    }

    fn write_version(&self, disk: &Disk, is_of_zookeeper: bool) -> Result<()> {
        let (node_key, version) = if is_of_zookeeper {
            ("broker.id", 0)
        } else {
            ("node.id", 1)
        };
        let text = format!(
            "#\ncluster.id={}\ndirectory.id={}\n{node_key}={}\nversion={version}\n",
            self.identity.cluster_id,
            ids::uuid_to_string(self.directory_id),
            self.identity.node_id
        );

        disk.replace(&disk.root().join(FILE_NAME), text.as_bytes())
    }
}

/// Returns a new random directory id.
pub fn new_directory_id() -> Uuid {
    ids::random_id()
}

/// The parsed file, with the details that [`MetaProperties`] omits.
struct Fields {
    /// Has a new directory id if the file has none.
    meta: MetaProperties,
    has_directory_id: bool,
    is_of_zookeeper: bool,
}

/// Parses the file. Returns `None` if it does not exist.
fn read_fields(dir: &Path) -> Result<Option<Fields>> {
    let path = dir.join(FILE_NAME);
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(StorageError::io("read", &path)(error)),
    };

    let invalid = |what: &str| StorageError::corrupt(&path, what);
    let fields: HashMap<String, String> = properties::parse(&text)
        .map_err(|error| invalid(&error.to_string()))?
        .into_iter()
        .map(|property| (property.key, property.value))
        .collect();
    let field = |key: &str| fields.get(key).map(|value| value.trim());

    let node_key = match field("version") {
        Some("1") => "node.id",
        Some("0") => "broker.id",
        _ => return Err(invalid("its version is neither 0 nor 1")),
    };
    let node_id = field(node_key)
        .or_else(|| field("node.id"))
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| invalid("it names no node.id"))?;
    let cluster_id = field("cluster.id").ok_or_else(|| invalid("it names no cluster.id"))?;

    let directory_id = match field("directory.id") {
        None => new_directory_id(),
        Some(text) => {
            ids::uuid_from_string(text).ok_or_else(|| invalid("its directory.id is not an id"))?
        }
    };

    let identity = ClusterIdentity {
        cluster_id: cluster_id.to_owned(),
        node_id,
    };
    Ok(Some(Fields {
        meta: MetaProperties {
            identity,
            directory_id,
        },
        has_directory_id: field("directory.id").is_some(),
        is_of_zookeeper: field("version") == Some("0"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_file_is_read_and_ours_reads_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new(dir.path());
        assert_eq!(MetaProperties::read(dir.path()).unwrap(), None);

        let text = "#\n#Sat Nov 21 12:00:00 UTC 2026\ncluster.id=MkU3OEVBNTcwNTJENDM2Qk\n\
                    directory.id=pfQHabDoSveVs1T3RkUQXg\nnode.id=1\nversion=1\n";
        std::fs::write(dir.path().join(FILE_NAME), text).unwrap();
        let meta = MetaProperties::read(dir.path()).unwrap().unwrap();
        assert_eq!(meta.identity.node_id, 1);
        assert_eq!(meta.identity.cluster_id, "MkU3OEVBNTcwNTJENDM2Qk");

        meta.write(&disk).unwrap();
        assert_eq!(MetaProperties::read(dir.path()).unwrap().unwrap(), meta);
    }

    #[test]
    fn a_missing_directory_id_is_given_once() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new(dir.path());
        std::fs::write(
            dir.path().join(FILE_NAME),
            "version=0\nbroker.id=3\ncluster.id=x\n",
        )
        .unwrap();

        let meta = MetaProperties::read_or_complete(&disk).unwrap();
        assert_eq!(meta.identity.node_id, 3);
        assert_eq!(MetaProperties::read_or_complete(&disk).unwrap(), meta);
    }

    #[test]
    fn nonsense_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for text in [
            "",
            "version=2\n",
            "version=1\ncluster.id=x\n",
            "version=1\nnode.id=1\n",
            "version=1\nnode.id=1\ncluster.id=x\ndirectory.id=short\n",
        ] {
            std::fs::write(dir.path().join(FILE_NAME), text).unwrap();
            assert!(MetaProperties::read(dir.path()).is_err(), "{text:?}");
        }
    }
}
