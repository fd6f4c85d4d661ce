# Prometheus alert rules for an Ottla cluster whose nodes are the targets of the job "kafka".
# Replace "docs/" in runbook_url with the address of your copy of Ottla's documentation.
# Test with: promtool test rules alerts_test.yml
groups:
  - name: ottla-availability
    rules:
      - alert: NodeDown
        expr: up{job="kafka"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not serve metrics."
          runbook_url: docs/operating/alerts.md#nodedown
      # Service discovery may remove the targets of stopped nodes, so this rule must also fire without any series.
      - alert: ClusterDown
        expr: absent(up{job="kafka"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node serves metrics."
          runbook_url: docs/operating/alerts.md#clusterdown
      # The other nodes report a missing node, even if its target has been removed. Both rules subtract the nodes of NodeDown.
      - alert: BrokersFenced
        expr: >-
          max(kafka_controller_kafkacontroller_fencedbrokercount{job="kafka"})
          - (count(up{job="kafka"} == 0 and on (instance) last_over_time(kafka_server_kafkaserver_brokerstate{job="kafka"}[1d])) or vector(0)) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} registered brokers are stopped or cannot reach the controller."
          runbook_url: docs/operating/alerts.md#brokersfenced
      - alert: VotersMissing
        expr: >-
          max(kafka_server_raftmetrics_number_of_voters{job="kafka"})
          - (count(kafka_server_raftmetrics_current_state{job="kafka", current_state=~"leader|follower"}) or vector(0))
          - (count(up{job="kafka"} == 0 and on (instance) last_over_time(kafka_server_raftmetrics_current_state{job="kafka", current_state=~"leader|follower"}[1d])) or vector(0)) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} voters of the quorum serve no metrics or have no leader."
          runbook_url: docs/operating/alerts.md#votersmissing
      - alert: MetadataLag
        expr: kafka_server_raftmetrics_log_end_offset{job="kafka"} < scalar(max(kafka_server_raftmetrics_high_watermark{job="kafka"} offset 2m))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks metadata records that were committed 2 minutes ago."
          runbook_url: docs/operating/alerts.md#metadatalag
      - alert: NoActiveController
        expr: absent(kafka_controller_kafkacontroller_activecontrollercount{job="kafka"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "There is no active controller, so no leaders are elected."
          runbook_url: docs/operating/alerts.md#noactivecontroller
      - alert: SeveralActiveControllers
        expr: sum(kafka_controller_kafkacontroller_activecontrollercount{job="kafka"}) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Several nodes report that they are the active controller."
          runbook_url: docs/operating/alerts.md#severalactivecontrollers
      - alert: OfflinePartitions
        expr: max(kafka_controller_kafkacontroller_offlinepartitionscount{job="kafka"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader."
          runbook_url: docs/operating/alerts.md#offlinepartitions
      - alert: UnderMinIsrPartitions
        expr: sum(kafka_server_replicamanager_underminisrpartitioncount{job="kafka"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions refuse writes with acks=all."
          runbook_url: docs/operating/alerts.md#underminisrpartitions
      # The delay outlasts the restart of a broker. A broker that stays down has its own alert.
      - alert: UnderReplicatedPartitions
        expr: >-
          sum(kafka_server_replicamanager_underreplicatedpartitions{job="kafka"}) > 0
          unless (
            max(kafka_controller_kafkacontroller_fencedbrokercount{job="kafka"}) > 0
            and count(ALERTS{alertname=~"NodeDown|BrokersFenced", alertstate="firing"})
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have a replica outside the ISR."
          runbook_url: docs/operating/alerts.md#underreplicatedpartitions

  - name: ottla-resources
    rules:
      - alert: LogDirectoryOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount{job="kafka"} > 0
        labels: {severity: critical}
        annotations:
          summary: "A log directory of {{ $labels.instance }} has failed."
          runbook_url: docs/operating/alerts.md#logdirectoryoffline
      - alert: ReplicaDamaged
        expr: ottla_log_damaged_replicas{job="kafka"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A replica on {{ $labels.instance }} has damaged records that are not repaired."
          runbook_url: docs/operating/alerts.md#replicadamaged
      - alert: RecordsLost
        expr: ottla_log_lost_offsets{job="kafka"} > 0
        labels: {severity: critical}
        annotations:
          summary: "No replica has an intact copy of {{ $value }} offsets on {{ $labels.instance }}."
          runbook_url: docs/operating/alerts.md#recordslost
      - alert: SegmentsRepaired
        expr: increase(ottla_log_repaired_segments_total{job="kafka"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged segments. Its disk may be failing."
          runbook_url: docs/operating/alerts.md#segmentsrepaired
      - alert: ScrubOverdue
        expr: ottla_scrub_pass_age_seconds{job="kafka"} > 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.logDirectory }} on {{ $labels.instance }} has not been scrubbed for 14 days."
          runbook_url: docs/operating/alerts.md#scruboverdue
      - alert: RemoteCopyStalled
        expr: kafka_server_brokertopicmetrics_remotecopylagbytes{job="kafka"} > 0 and increase(kafka_server_brokertopicmetrics_remotecopybytes_total{job="kafka"}[10m]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} copies no segments of {{ $labels.topic }} to remote storage."
          runbook_url: docs/operating/alerts.md#remotecopystalled
      - alert: DiskSpaceLow
        expr: ottla_log_directory_usable_bytes{job="kafka"} / ottla_log_directory_total_bytes{job="kafka"} < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Less than 10% of {{ $labels.logDirectory }} on {{ $labels.instance }} is free."
          runbook_url: docs/operating/alerts.md#diskspacelow
      - alert: FileDescriptorsLow
        expr: process_open_fds{job="kafka"} / process_max_fds{job="kafka"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80% of its file descriptors."
          runbook_url: docs/operating/alerts.md#filedescriptorslow
      - alert: CertificateExpires
        expr: ottla_certificate_expiry_time_seconds{job="kafka"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ $labels.subject }} on {{ $labels.instance }} expires within 14 days."
          runbook_url: docs/operating/alerts.md#certificateexpires

  - name: ottla-clients
    rules:
      # The alert continues while the coordinator of a group moves. A single refusal is a problem for 10 minutes, and does not fire.
      # A hanging transaction has its own alert, which also fires if no group reads the partition.
      - alert: ApplicationProblem
        expr: >-
          max by (kind, subject, severity) (
            max_over_time(ottla_problems{job="kafka", kind=~"group|unchecked"}[2m])
            or (ottla_problems{job="kafka", kind="refused_client"} and ottla_problems{job="kafka"} offset 15m)
          )
        for: 3m
        labels: {severity: '{{ if eq $labels.severity "error" }}critical{{ else }}warning{{ end }}'}
        annotations:
          summary: "ottla health reports a problem: {{ $labels.kind }} {{ $labels.subject }}."
          runbook_url: docs/operating/alerts.md#applicationproblem
      # An unknown lag is NaN, the only value that differs from itself.
      - alert: ConsumerGroupLagUnknown
        expr: count by (consumergroup, topic) (kafka_consumergroup_lag_sum{job="kafka"} != kafka_consumergroup_lag_sum{job="kafka"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The lag of the group {{ $labels.consumergroup }} in {{ $labels.topic }} is unknown."
          runbook_url: docs/operating/alerts.md#consumergrouplagunknown
      - alert: HangingTransactions
        expr: sum(kafka_server_replicamanager_partitionswithlatetransactionscount{job="kafka"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Hanging transactions block read_committed consumers in {{ $value }} partitions."
          runbook_url: docs/operating/alerts.md#hangingtransactions
      - alert: ServerErrors
        expr: sum by (instance, error) (rate(kafka_network_requestmetrics_errors_total{job="kafka", error=~"KAFKA_STORAGE_ERROR|CORRUPT_MESSAGE|UNKNOWN_SERVER_ERROR"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} returns {{ $labels.error }}."
          runbook_url: docs/operating/alerts.md#servererrors
      - alert: FailedAuthentications
        expr: rate(kafka_server_socket_server_metrics_failed_authentication_total{job="kafka"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients fail to authenticate on the listener {{ $labels.listener }} of {{ $labels.instance }}."
          runbook_url: docs/operating/alerts.md#failedauthentications
      - alert: ClientsThrottled
        expr: sum by (instance) (rate(ottla_throttled_requests_total{job="kafka"}[5m])) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Clients of {{ $labels.instance }} exceed their quotas."
          runbook_url: docs/operating/alerts.md#clientsthrottled
