//! Records about the log itself: no-op records, and transactions that combine several batches.

use ottla_base::record_schema;

record_schema! {
    /// Written when the log is idle, so that nodes can detect that they are up to date.
    pub struct NoOpRecord: versions 0..=0, flexible 0.. {}

    /// State of a migration from ZooKeeper (KIP-866).
    pub struct ZkMigrationStateRecord: versions 0..=0, flexible 0.. {
        /// 0 none, 1 in progress, 2 waiting for the brokers, 3 finalized.
        zk_migration_state: i8;
    }

    /// The following records take effect only at the end of the transaction.
    pub struct BeginTransactionRecord: versions 0..=0, flexible 0.. {
        name: Option<String>, tag 0;
    }

    /// Commits the records since the start of the transaction.
    pub struct EndTransactionRecord: versions 0..=0, flexible 0.. {}

    /// The records since the start of the transaction are discarded.
    pub struct AbortTransactionRecord: versions 0..=0, flexible 0.. {
        reason: Option<String>, tag 0;
    }
}

impl ZkMigrationStateRecord {
    /// The controller copies each change of the metadata to ZooKeeper.
    pub(crate) const IN_PROGRESS: i8 = 1;
    /// The controller waits for the brokers before it starts the migration.
    pub(crate) const AWAITING_BROKERS: i8 = 2;
}
