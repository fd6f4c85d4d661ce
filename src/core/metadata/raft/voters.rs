//! History of the voters by log offset. A change takes effect when it is appended, and is reverted
//! if the log is truncated before it. Old entries are therefore kept until they can no longer be
//! truncated.

use super::ReplicaKey;
use crate::image::Voter;

/// Offset of entries that are not in a record, but come from the settings or from formatting.
const NO_OFFSET: i64 = -1;

/// The voters and `kraft.version` in the log, including records that are not committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumHistory {
    /// Each level with the offset of its record. Sorted by offset, never empty.
    kraft_versions: Vec<(i64, i16)>,
    /// Each set of voters with the offset of its record. Sorted by offset, never empty.
    voters: Vec<(i64, Vec<Voter>)>,
}

impl QuorumHistory {
    /// Creates the history from a snapshot that ends at `end_offset`. The offset is 0 for the
    /// snapshot from formatting, and for `controller.quorum.voters`, whose voters have no directory
    /// ids.
    pub fn new(end_offset: i64, kraft_version: i16, voters: Vec<Voter>) -> Self {
        // The entries of a snapshot count as written at its last offset. An end offset of 0 gives
        // `NO_OFFSET`.
        let offset = (end_offset - 1).max(NO_OFFSET);
        Self {
            kraft_versions: vec![(offset, kraft_version)],
            voters: vec![(offset, voters)],
        }
    }

    /// Adds a KRaftVersion record of the log.
    pub fn add_kraft_version(&mut self, offset: i64, kraft_version: i16) {
        self.kraft_versions.push((offset, kraft_version));
    }

    /// Adds a KRaftVoters record of the log.
    pub fn add_voters(&mut self, offset: i64, voters: Vec<Voter>) {
        self.voters.push((offset, voters));
    }

    /// Removes entries at and after `end_offset`.
    pub fn truncate(&mut self, end_offset: i64) {
        truncate(&mut self.kraft_versions, end_offset);
        truncate(&mut self.voters, end_offset);
    }

    /// Removes old entries that are not needed, because the log cannot be truncated before
    /// `offset`.
    pub(super) fn discard_before(&mut self, offset: i64) {
        discard_before(&mut self.kraft_versions, offset);
        discard_before(&mut self.voters, offset);
    }

    pub fn kraft_version(&self) -> i16 {
        self.kraft_versions
            .last()
            .map_or(0, |(_, version)| *version)
    }

    pub fn voters(&self) -> &[Voter] {
        self.voters.last().map_or(&[], |(_, voters)| voters)
    }

    /// Returns the offset of the latest voters in the log; `None` if it has none yet.
    pub fn voters_offset(&self) -> Option<i64> {
        let offset = self.voters.last().map(|(offset, _)| *offset);
        offset.filter(|offset| *offset != NO_OFFSET)
    }

    /// Returns the voter entry of `key`. Static voters are matched by id only.
    pub(super) fn voter(&self, key: &ReplicaKey) -> Option<&Voter> {
        self.voters()
            .iter()
            .find(|voter| ReplicaKey::of(voter).matches(key))
    }

    /// Returns whether `key` is in the latest set of voters, or in the previous set while the
    /// latest may still be uncommitted.
    pub(super) fn is_recent_voter(&self, key: &ReplicaKey) -> bool {
        // A commit discards the sets before the committed one, so a previous set exists only while
        // it may still apply.
        self.voters
            .iter()
            .rev()
            .take(2)
            .flat_map(|(_, voters)| voters)
            .any(|voter| ReplicaKey::of(voter).matches(key))
    }

    /// Returns the keys of the latest voters.
    pub(super) fn keys(&self) -> impl Iterator<Item = ReplicaKey> {
        self.voters().iter().map(ReplicaKey::of)
    }

    /// Like [`Self::keys`], without the entry of `me`.
    pub(super) fn other_voters(&self, me: &ReplicaKey) -> impl Iterator<Item = ReplicaKey> {
        self.keys().filter(|voter| !voter.matches(me))
    }
}

/// Returns whether both entries are equal, regardless of the order of the addresses.
pub(super) fn is_same(a: &Voter, b: &Voter) -> bool {
    let is_in_b = |endpoint| b.endpoints.contains(endpoint);
    a.id == b.id
        && a.directory_id == b.directory_id
        && a.kraft_versions == b.kraft_versions
        && a.endpoints.len() == b.endpoints.len()
        && a.endpoints.iter().all(is_in_b)
}

/// Removes the entries at and after `end_offset`, but never the first one: it comes from a snapshot
/// or the settings, or is committed.
fn truncate<T>(entries: &mut Vec<(i64, T)>, end_offset: i64) {
    while let [_, .., (offset, _)] = entries.as_slice()
        && *offset >= end_offset
    {
        entries.pop();
    }
}

/// Removes the entries before `offset`, except for the last of them, which is still in effect
/// there.
fn discard_before<T>(entries: &mut Vec<(i64, T)>, offset: i64) {
    let in_effect = entries.iter().rposition(|(start, _)| *start < offset);
    entries.drain(..in_effect.unwrap_or(0));
    debug_assert!(
        !entries.is_empty(),
        "the entry that is in effect must remain"
    );
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;

    use super::*;

    fn voters(ids: &[i32]) -> Vec<Voter> {
        let voter = |id: &i32| Voter {
            id: *id,
            directory_id: Uuid::nil(),
            endpoints: Vec::new(),
            kraft_versions: (0, 1),
        };
        ids.iter().map(voter).collect()
    }

    #[test]
    fn voters_apply_from_their_record_until_it_is_truncated() {
        let mut history = QuorumHistory::new(0, 0, voters(&[1]));
        assert_eq!(history.voters_offset(), None);

        history.add_kraft_version(7, 1);
        history.add_voters(8, voters(&[1, 2]));
        history.add_voters(20, voters(&[1, 2, 3]));
        assert_eq!(
            (history.voters().len(), history.voters_offset()),
            (3, Some(20))
        );

        history.truncate(20);
        assert_eq!(
            (history.voters().len(), history.voters_offset()),
            (2, Some(8))
        );

        history.truncate(8);
        assert_eq!((history.voters().len(), history.kraft_version()), (1, 1));

        history.truncate(0);
        assert_eq!((history.voters().len(), history.kraft_version()), (1, 0));
    }

    #[test]
    fn only_uncommitted_voter_sets_are_kept() {
        let mut history = QuorumHistory::new(10, 1, voters(&[1]));
        for offset in 10..200 {
            history.add_voters(offset, voters(&[1, 2]));
        }

        history.discard_before(199);
        assert_eq!(history.voters.len(), 2);

        history.truncate(199);
        assert_eq!(history.voters_offset(), Some(198));
    }
}
