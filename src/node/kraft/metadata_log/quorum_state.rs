//! The `quorum-state` file: the last known leader and epoch, and the vote of this node, as one line
//! of JSON.
//!
//! There are two layouts: version 0 if the voters are configured on every node (`kraft.version` 0),
//! and version 1 if they are stored in the log. The stored epoch must never decrease: a node that
//! forgot it could vote twice in the same epoch. The file has no checksum, so Ottla keeps a copy of
//! it (`docs/developing/repair.md`).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ottla_base::Uuid;
use ottla_base::ids::{uuid_from_string, uuid_to_string};
use ottla_metadata::raft::ReplicaKey;
use ottla_storage::StorageError;
use ottla_storage::disk::Disk;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::doubled_file;

pub const FILE_NAME: &str = "quorum-state";
const COPY_NAME: &str = "quorum-state.copy";
/// Node id for an unknown leader, or if this node has not voted.
pub(crate) const NO_NODE: i32 = -1;

/// Quorum state that must survive a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumState {
    pub leader_id: i32,
    pub leader_epoch: i32,
    pub voted_id: i32,
    pub voted_directory_id: Uuid,
    /// The configured voters (`kraft.version` 0); `None` if the voters are stored in the log.
    pub static_voters: Option<Vec<i32>>,
}

#[derive(Debug, Error)]
pub enum QuorumStateError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("{path}: {source}")]
    Content {
        path: PathBuf,
        source: serde_json::Error,
    },
}

/// Covers both layouts; fields that a layout does not have are omitted.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Layout {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
    leader_id: i32,
    leader_epoch: i32,
    voted_id: i32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    voted_directory_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    applied_offset: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    current_voters: Option<Vec<LayoutVoter>>,
    #[serde(rename = "data_version")]
    data_version: i16,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LayoutVoter {
    voter_id: i32,
}

impl QuorumState {
    /// Returns the state of a node that does not know any leader yet.
    pub fn unattached(static_voters: Option<Vec<i32>>) -> Self {
        Self {
            leader_id: NO_NODE,
            leader_epoch: 0,
            voted_id: NO_NODE,
            voted_directory_id: Uuid::nil(),
            static_voters,
        }
    }

    /// Returns the state of a node that may have voted in `epoch`, or may have been its leader. The
    /// stored vote matches no candidate, so the node grants no further vote in that epoch.
    pub(super) fn abstaining(epoch: i32, static_voters: Option<Vec<i32>>) -> Self {
        Self {
            leader_epoch: epoch,
            voted_id: ReplicaKey::ABSTENTION.id,
            ..Self::unattached(static_voters)
        }
    }

    /// Returns the state to continue with, from the file and its copy. `log_epoch` is the epoch of
    /// the last record in the log. `may_vote` is set for a controller. Fails if the file is damaged
    /// and there is no current copy.
    pub(super) fn recover(
        dir: &Path,
        log_epoch: i32,
        may_vote: bool,
    ) -> Result<Option<Self>, QuorumStateError> {
        // Apache Kafka does not update the copy. If it has run on this directory, the log may have
        // a later epoch than the copy, which is then outdated.
        let copy = Self::read_copy(dir).filter(|copy| copy.leader_epoch >= log_epoch);

        let Some(copy) = copy else {
            return Self::read(dir);
        };

        // The copy is written before the file, so it has every state that Ottla has acted on. It
        // replaces a missing or invalid file, but does not hide an I/O error.
        let file = match Self::read(dir) {
            Ok(Some(file)) => file,
            Ok(None) | Err(QuorumStateError::Content { .. }) => return Ok(Some(copy)),
            Err(error @ QuorumStateError::Io { .. }) => return Err(error),
        };

        // A crash between the two writes can leave the file in an earlier epoch. After any other
        // difference, the file may be damaged or written by Apache Kafka, so it is unknown whether
        // this node has voted in its epoch.
        let is_vote_uncertain = file != copy && file.leader_epoch >= copy.leader_epoch;
        if may_vote && is_vote_uncertain {
            let state = Self::abstaining(file.leader_epoch, copy.static_voters);
            return Ok(Some(state));
        }
        Ok(Some(copy))
    }

    /// Returns whether both the file and its copy contain this state.
    pub(super) fn is_stored(&self, dir: &Path) -> bool {
        let file = Self::read(dir).ok().flatten();
        let copy = Self::read_copy(dir);
        file.as_ref() == Some(self) && copy.as_ref() == Some(self)
    }

    /// Returns whether Ottla has written the state in or after the epoch of the last record in the
    /// log.
    pub(super) fn has_current_copy(dir: &Path, log_epoch: i32) -> bool {
        Self::read_copy(dir).is_some_and(|copy| copy.leader_epoch >= log_epoch)
    }

    fn read_copy(dir: &Path) -> Option<Self> {
        let text = doubled_file::read(&dir.join(COPY_NAME))?;
        serde_json::from_slice(&text)
            .and_then(Self::from_layout)
            .ok()
    }

    /// Reads the state from the directory of the metadata log. `None` if it has never been written.
    pub fn read(dir: &Path) -> Result<Option<Self>, QuorumStateError> {
        let path = dir.join(FILE_NAME);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(QuorumStateError::Io { path, source }),
        };

        match serde_json::from_slice(&text).and_then(Self::from_layout) {
            Ok(state) => Ok(Some(state)),
            Err(source) => Err(QuorumStateError::Content { path, source }),
        }
    }

    /// Replaces the copy and the file, and syncs them. Must complete before any response that
    /// depends on the new state.
    pub fn write(&self, disk: &Disk, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(FILE_NAME);
        let text = serde_json::to_vec(&self.layout()).map_err(|error| StorageError::Io {
            action: "encode",
            path: path.clone(),
            source: error.into(),
        })?;

        // The copy comes first, so that it is never older than a state that other nodes have seen.
        doubled_file::replace(disk, &dir.join(COPY_NAME), &text)?;
        disk.replace(&path, &text)
    }

    fn from_layout(layout: Layout) -> Result<Self, serde_json::Error> {
        let voted_directory_id = match layout.voted_directory_id.as_deref() {
            Some(text) => uuid_from_string(text).ok_or_else(|| {
                serde_json::Error::custom(format!("invalid votedDirectoryId {text}"))
            })?,
            None => Uuid::nil(),
        };

        let static_voters = match layout.data_version {
            0 => {
                let voters = layout.current_voters.unwrap_or_default();
                Some(voters.iter().map(|voter| voter.voter_id).collect())
            }
            1 => None,
            other => {
                return Err(serde_json::Error::custom(format!(
                    "unknown data_version {other}"
                )));
            }
        };

        Ok(Self {
            leader_id: layout.leader_id,
            leader_epoch: layout.leader_epoch,
            voted_id: layout.voted_id,
            voted_directory_id,
            static_voters,
        })
    }

    fn layout(&self) -> Layout {
        let version_1 = Layout {
            cluster_id: None,
            leader_id: self.leader_id,
            leader_epoch: self.leader_epoch,
            voted_id: self.voted_id,
            voted_directory_id: Some(uuid_to_string(self.voted_directory_id)),
            applied_offset: None,
            current_voters: None,
            data_version: 1,
        };
        let Some(voter_ids) = &self.static_voters else {
            return version_1;
        };

        // The cluster id and the applied offset have the constant values that Apache Kafka writes.
        let voters = voter_ids
            .iter()
            .map(|&voter_id| LayoutVoter { voter_id })
            .collect();
        Layout {
            cluster_id: Some(String::new()),
            voted_directory_id: None,
            applied_offset: Some(0),
            current_voters: Some(voters),
            data_version: 0,
            ..version_1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by Kafka 4.3.1.
    const STATIC: &str = concat!(
        r#"{"clusterId":"","leaderId":1,"leaderEpoch":2,"votedId":-1,"appliedOffset":0,"#,
        r#""currentVoters":[{"voterId":1}],"data_version":0}"#,
    );
    const IN_THE_LOG: &str = concat!(
        r#"{"leaderId":101,"leaderEpoch":1,"votedId":-1,"#,
        r#""votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}"#,
    );

    #[test]
    fn both_layouts_are_read_and_written_back_to_the_byte() {
        for text in [STATIC, IN_THE_LOG] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(FILE_NAME), text).unwrap();

            let state = QuorumState::read(dir.path()).unwrap().unwrap();
            state.write(&Disk::new(dir.path()), dir.path()).unwrap();
            assert_eq!(
                fs::read_to_string(dir.path().join(FILE_NAME)).unwrap(),
                text
            );
        }
    }

    #[test]
    fn invalid_quorum_states_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(QuorumState::read(dir.path()).unwrap(), None);

        for text in [
            "",
            "{}",
            &STATIC.replace("\"data_version\":0", "\"data_version\":7"),
        ] {
            fs::write(dir.path().join(FILE_NAME), text).unwrap();
            let error = QuorumState::read(dir.path()).unwrap_err().to_string();
            assert!(error.contains("quorum-state"), "{error}");
        }
    }
}
