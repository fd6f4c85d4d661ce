//! Broker keys for tiered storage.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { REMOTE for Broker:
    LOG_LOCAL_RETENTION_BYTES
        "log.local.retention.bytes" Long = "-2",
        AtLeast(-2), Medium ClusterWide Used,
        "Default of the topic configuration `local.retention.bytes`.";

    LOG_LOCAL_RETENTION_MS
        "log.local.retention.ms" Long = "-2",
        AtLeast(-2), Medium ClusterWide Used,
        "Default of the topic configuration `local.retention.ms`.";

    LOG_REMOTE_COPY_LAG_BYTES
        "log.remote.copy.lag.bytes" Long = "-1",
        AtLeast(-1), Medium ClusterWide Used,
        "Default of the topic configuration `remote.copy.lag.bytes`.";

    LOG_REMOTE_COPY_LAG_MS
        "log.remote.copy.lag.ms" Long = "0",
        AtLeast(-1), Medium ClusterWide Used,
        "Default of the topic configuration `remote.copy.lag.ms`.";

    REMOTE_FETCH_MAX_WAIT_MS
        "remote.fetch.max.wait.ms" Int = "500",
        AtLeast(1), Medium ClusterWide Used,
        "Maximum time that a Fetch request waits for the remote tier.";

    REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS
        "remote.list.offsets.request.timeout.ms" Long = "30000",
        AtLeast(1), Medium ClusterWide Used,
        "How long a ListOffsets request waits for the remote tier.";

    REMOTE_LOG_INDEX_FILE_CACHE_TOTAL_SIZE_BYTES
        "remote.log.index.file.cache.total.size.bytes" Long = "1073741824",
        AtLeast(1), Low ClusterWide NotApplicable,
        "Disk space for cached remote indexes, in bytes.";

    REMOTE_LOG_INDEX_FILE_CACHE_TTL_MS
        "remote.log.index.file.cache.ttl.ms" Long = "900000",
        AtLeast(-1), Low ReadOnly NotApplicable internal,
        "Age above which cached remote indexes are dropped.";

    REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE
        "remote.log.manager.copier.thread.pool.size" Int = "10",
        AtLeast(1), Medium ClusterWide NotApplicable,
        "Threads that copy segments to the remote tier.";

    REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND
        "remote.log.manager.copy.max.bytes.per.second" Long = "9223372036854775807",
        AtLeast(1), Medium ClusterWide Used,
        "Maximum bytes copied to the remote tier per second.";

    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_NUM
        "remote.log.manager.copy.quota.window.num" Int = "11",
        AtLeast(1), Medium ReadOnly NotApplicable,
        "Number of samples over which the copy limit is measured.";

    REMOTE_LOG_MANAGER_COPY_QUOTA_WINDOW_SIZE_SECONDS
        "remote.log.manager.copy.quota.window.size.seconds" Int = "1",
        AtLeast(1), Medium ReadOnly NotApplicable,
        "Length of one sample of the copy limit.";

    REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE
        "remote.log.manager.expiration.thread.pool.size" Int = "10",
        AtLeast(1), Medium ClusterWide NotApplicable,
        "Threads that delete expired segments from the remote tier.";

    REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND
        "remote.log.manager.fetch.max.bytes.per.second" Long = "9223372036854775807",
        AtLeast(1), Medium ClusterWide Used,
        "Maximum bytes read from the remote tier per second.";

    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_NUM
        "remote.log.manager.fetch.quota.window.num" Int = "11",
        AtLeast(1), Medium ReadOnly NotApplicable,
        "Number of samples over which the read limit is measured.";

    REMOTE_LOG_MANAGER_FETCH_QUOTA_WINDOW_SIZE_SECONDS
        "remote.log.manager.fetch.quota.window.size.seconds" Int = "1",
        AtLeast(1), Medium ReadOnly NotApplicable,
        "Length of one sample of the read limit.";

    REMOTE_LOG_MANAGER_FOLLOWER_THREAD_POOL_SIZE
        "remote.log.manager.follower.thread.pool.size" Int = "2",
        AtLeast(1), Medium ClusterWide NotApplicable,
        "Threads for the remote storage tasks of follower partitions.";

    REMOTE_LOG_MANAGER_TASK_INTERVAL_MS
        "remote.log.manager.task.interval.ms" Long = "30000",
        AtLeast(1), Low ReadOnly Used,
        "Interval at which segments are copied to and deleted from the remote tier.";

    REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MAX_MS
        "remote.log.manager.task.retry.backoff.max.ms" Long = "30000",
        AtLeast(1), Low ReadOnly NotApplicable internal,
        "Maximum backoff before a failed remote storage task is retried.";

    REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MS
        "remote.log.manager.task.retry.backoff.ms" Long = "500",
        AtLeast(1), Low ReadOnly NotApplicable internal,
        "Initial backoff before a failed remote storage task is retried.";

    REMOTE_LOG_MANAGER_TASK_RETRY_JITTER
        "remote.log.manager.task.retry.jitter" Double = "0.2",
        BetweenDouble(0.0, 0.5), Low ReadOnly NotApplicable internal,
        "Random factor added to the backoff of remote storage tasks.";

    REMOTE_LOG_MANAGER_THREAD_POOL_SIZE
        "remote.log.manager.thread.pool.size" Int = "2",
        AtLeast(1), Medium ReadOnly NotApplicable,
        "Threads for the remote storage tasks of leader partitions.";

    REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES
        "remote.log.metadata.custom.metadata.max.bytes" Int = "128",
        AtLeast(0), Low ReadOnly Used,
        "Maximum size of the custom metadata of a remote segment.";

    REMOTE_LOG_METADATA_MANAGER_CLASS_NAME
        "remote.log.metadata.manager.class.name" String =
            "org.apache.kafka.server.log.remote.metadata.storage.\
             TopicBasedRemoteLogMetadataManager",
        NonEmpty, Medium ReadOnly Used,
        "Java class that stores the metadata of remote segments. Ottla implements only the \
         default.";

    REMOTE_LOG_METADATA_MANAGER_CLASS_PATH
        "remote.log.metadata.manager.class.path" String = null,
        Any, Medium ReadOnly NotApplicable,
        "Class path of `remote.log.metadata.manager.class.name`.";

    REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX
        "remote.log.metadata.manager.impl.prefix" String = "rlmm.config.",
        NonEmpty, Medium ReadOnly Used,
        "Prefix of the configs for `remote.log.metadata.manager.class.name`.";

    REMOTE_LOG_METADATA_MANAGER_LISTENER_NAME
        "remote.log.metadata.manager.listener.name" String = null,
        NonEmpty, Medium ReadOnly NotApplicable,
        "Listener that the remote log metadata manager connects to. Ottla uses the inter-broker \
         listener.";

    REMOTE_LOG_READER_MAX_PENDING_TASKS
        "remote.log.reader.max.pending.tasks" Int = "100",
        AtLeast(1), Medium ReadOnly NotApplicable,
        "Maximum number of queued reads from the remote tier.";

    REMOTE_LOG_READER_THREADS
        "remote.log.reader.threads" Int = "10",
        AtLeast(1), Medium ClusterWide NotApplicable,
        "Threads that read from the remote tier.";

    REMOTE_LOG_STORAGE_MANAGER_CLASS_NAME
        "remote.log.storage.manager.class.name" String = null,
        NonEmpty, Medium ReadOnly Used,
        "Java class that stores remote segments. Ottla implements only \
         `io.aiven.kafka.tieredstorage.RemoteStorageManager`.";

    REMOTE_LOG_STORAGE_MANAGER_CLASS_PATH
        "remote.log.storage.manager.class.path" String = null,
        Any, Medium ReadOnly NotApplicable,
        "Class path of `remote.log.storage.manager.class.name`.";

    REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX
        "remote.log.storage.manager.impl.prefix" String = "rsm.config.",
        NonEmpty, Medium ReadOnly Used,
        "Prefix of the configs for `remote.log.storage.manager.class.name`.";

    REMOTE_LOG_STORAGE_SYSTEM_ENABLE
        "remote.log.storage.system.enable" Boolean = "false",
        Any, Medium ReadOnly Used,
        "Enables tiered storage, which is a preview. Controllers need it, too. `ottla.tiered.url` \
         changes the default to `true`.";
}
