//! Broker keys for transactions and idempotent producers.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { TRANSACTIONS for Broker:
    ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MAX_MS
        "add.partitions.to.txn.retry.backoff.max.ms" Int = "100",
        AtLeast(0), High ReadOnly Used,
        "Maximum backoff when the broker retries to add a partition to a transaction.";

    ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MS
        "add.partitions.to.txn.retry.backoff.ms" Int = "20",
        AtLeast(1), High ReadOnly Used,
        "Initial backoff when the broker retries to add a partition to a transaction.";

    PRODUCER_ID_EXPIRATION_CHECK_INTERVAL_MS
        "producer.id.expiration.check.interval.ms" Int = "600000",
        AtLeast(1), Low ReadOnly Used internal,
        "Interval at which producer ids are checked for expiry.";

    PRODUCER_ID_EXPIRATION_MS
        "producer.id.expiration.ms" Int = "86400000",
        AtLeast(1), Low ClusterWide Used,
        "Time without a write after which a partition removes the state of a producer id.";

    TRANSACTION_ABORT_TIMED_OUT_TRANSACTION_CLEANUP_INTERVAL_MS
        "transaction.abort.timed.out.transaction.cleanup.interval.ms" Int = "10000",
        AtLeast(1), Low ReadOnly Used,
        "Interval at which the coordinator aborts transactions that have timed out.";

    TRANSACTION_MAX_TIMEOUT_MS
        "transaction.max.timeout.ms" Int = "900000",
        AtLeast(1), High ReadOnly Used,
        "Maximum transaction timeout that a producer can request.";

    TRANSACTION_PARTITION_VERIFICATION_ENABLE
        "transaction.partition.verification.enable" Boolean = "true",
        Any, Low ClusterWide Used,
        "Verify that a partition belongs to an ongoing transaction before transactional records \
         are appended.";

    TRANSACTION_REMOVE_EXPIRED_TRANSACTION_CLEANUP_INTERVAL_MS
        "transaction.remove.expired.transaction.cleanup.interval.ms" Int = "3600000",
        AtLeast(1), Low ReadOnly Used,
        "Interval at which the coordinator removes expired transactional ids.";

    TRANSACTION_STATE_LOG_LOAD_BUFFER_SIZE
        "transaction.state.log.load.buffer.size" Int = "5242880",
        AtLeast(1), High ReadOnly Used,
        "Buffer in bytes with which the transaction log is read at load. Ottla uses at most \
         128 KiB.";

    TRANSACTION_STATE_LOG_MIN_ISR
        "transaction.state.log.min.isr" Int = "2",
        AtLeast(1), High ReadOnly Used,
        "`min.insync.replicas` of the transaction log.";

    TRANSACTION_STATE_LOG_NUM_PARTITIONS
        "transaction.state.log.num.partitions" Int = "50",
        AtLeast(1), High ReadOnly Used,
        "Partitions of the transaction log; must not be changed once it exists.";

    TRANSACTION_STATE_LOG_REPLICATION_FACTOR
        "transaction.state.log.replication.factor" Short = "3",
        AtLeast(1), High ReadOnly Used,
        "Replication factor of the transaction log when it is created.";

    TRANSACTION_STATE_LOG_SEGMENT_BYTES
        "transaction.state.log.segment.bytes" Int = "104857600",
        AtLeast(1), High ReadOnly Used,
        "Segment size of the transaction log.";

    TRANSACTION_TWO_PHASE_COMMIT_ENABLE
        "transaction.two.phase.commit.enable" Boolean = "false",
        Any, Low ReadOnly Used,
        "Allow producers to use two-phase commit; such transactions do not time out.";

    TRANSACTIONAL_ID_EXPIRATION_MS
        "transactional.id.expiration.ms" Int = "604800000",
        AtLeast(1), High ReadOnly Used,
        "Time without activity after which a transactional id is removed.";
}
