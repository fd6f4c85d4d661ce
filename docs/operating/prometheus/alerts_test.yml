# Tests of alerts.yml: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster has no alerts
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="b"}', values: 0x30}
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="kafka", instance="a"}', values: 0x30}
      - {series: 'kafka_server_replicamanager_underminisrpartitioncount{job="kafka", instance="a"}', values: 0x30}
      - {series: 'kafka_server_replicamanager_underreplicatedpartitions{job="kafka", instance="a"}', values: 0x30}
      - {series: 'kafka_log_logmanager_offlinelogdirectorycount{job="kafka", instance="a"}', values: 0x30}
      - {series: 'ottla_log_damaged_replicas{job="kafka", instance="a"}', values: 0x30}
      - {series: 'ottla_log_lost_offsets{job="kafka", instance="a"}', values: 0x30}
      - {series: 'ottla_log_repaired_segments_total{job="kafka", instance="a"}', values: 3x30}
      - {series: 'ottla_scrub_pass_age_seconds{job="kafka", instance="a", logDirectory="/data"}', values: 604800x30}
      - {series: 'ottla_log_directory_total_bytes{job="kafka", instance="a", logDirectory="/data"}', values: 100x30}
      - {series: 'ottla_log_directory_usable_bytes{job="kafka", instance="a", logDirectory="/data"}', values: 50x30}
      - {series: 'process_max_fds{job="kafka", instance="a"}', values: 100x30}
      - {series: 'process_open_fds{job="kafka", instance="a"}', values: 10x30}
      - {series: 'ottla_certificate_expiry_time_seconds{job="kafka", instance="a", subject="CN=a"}', values: 8640000x30}
      - {series: 'kafka_consumergroup_lag_sum{job="kafka", instance="a", consumergroup="g", topic="t"}', values: 5x30}
      - {series: 'kafka_network_requestmetrics_errors_total{job="kafka", instance="a", error="NOT_LEADER_OR_FOLLOWER"}', values: 0+60x30}
      - {series: 'kafka_server_socket_server_metrics_failed_authentication_total{job="kafka", instance="a", listener="SSL"}', values: 3x30}
      - {series: 'ottla_throttled_requests_total{job="kafka", instance="a"}', values: 3x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: the target of a combined node is removed, and another node stops fetching metadata
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_fencedbrokercount{job="kafka", instance="a"}', values: 0x10 1x20}
      - {series: 'kafka_server_raftmetrics_number_of_voters{job="kafka", instance="a"}', values: 3x30}
      - {series: 'kafka_server_raftmetrics_current_state{job="kafka", instance="a", current_state="leader"}', values: 1x30}
      - {series: 'kafka_server_raftmetrics_current_state{job="kafka", instance="b", current_state="follower"}', values: 1x30}
      - {series: 'kafka_server_raftmetrics_current_state{job="kafka", instance="c", current_state="follower"}', values: 1x10 stale}
      - {series: 'kafka_server_raftmetrics_high_watermark{job="kafka", instance="a"}', values: 50+120x30}
      - {series: 'kafka_server_raftmetrics_log_end_offset{job="kafka", instance="d"}', values: 0+120x10 1200x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS)
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="BrokersFenced"}', value: 1}
          - {labels: '{alertname="VotersMissing"}', value: 1}
          - {labels: '{alertname="MetadataLag"}', value: 1}

  - name: one node is down
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'up{job="kafka", instance="b"}', values: 1 1 0x28}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="NodeDown"}', value: 1}

  - name: a dead node is one alert, and does not hide a second fenced broker
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'up{job="kafka", instance="b"}', values: 1 1 0x28}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_fencedbrokercount{job="kafka", instance="a"}', values: 0 0 1x15 2x12}
      - {series: 'kafka_server_kafkaserver_brokerstate{job="kafka", instance="b"}', values: 3 3 stale}
      - {series: 'kafka_server_replicamanager_underreplicatedpartitions{job="kafka", instance="a"}', values: 0 0 9x28}
      - {series: 'kafka_server_raftmetrics_number_of_voters{job="kafka", instance="a"}', values: 3x30}
      - {series: 'kafka_server_raftmetrics_current_state{job="kafka", instance="a", current_state="leader"}', values: 1x30}
      - {series: 'kafka_server_raftmetrics_current_state{job="kafka", instance="b", current_state="follower"}', values: 1 1 stale}
      - {series: 'kafka_server_raftmetrics_current_state{job="kafka", instance="c", current_state="follower"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="NodeDown"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="NodeDown"}', value: 1}
          - {labels: '{alertname="BrokersFenced"}', value: 1}

  - name: a broker that is fenced briefly and repeatedly does not hide under-replicated partitions
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x20}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x20}
      - {series: 'kafka_controller_kafkacontroller_fencedbrokercount{job="kafka", instance="a"}', values: 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2}
      - {series: 'kafka_server_replicamanager_underreplicatedpartitions{job="kafka", instance="a"}', values: 9x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="UnderReplicatedPartitions"}', value: 1}

  - name: a single refusal and a short problem of a group have no alert
    interval: 1m
    input_series:
      - {series: 'ottla_problems{job="kafka", instance="a", kind="refused_client", subject="once", severity="warning"}', values: _x8 1x9 stale}
      - {series: 'ottla_problems{job="kafka", instance="a", kind="refused_client", subject="always", severity="warning"}', values: 1x30}
      - {series: 'ottla_problems{job="kafka", instance="a", kind="group", subject="short", severity="error"}', values: _x16 1 stale}
      - {series: 'ottla_problems{job="kafka", instance="a", kind="group", subject="stuck", severity="error"}', values: 1x30}
    promql_expr_test:
      - expr: count by (subject, severity) (max_over_time(ALERTS{alertname="ApplicationProblem", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{subject="always", severity="warning"}', value: 1}
          - {labels: '{subject="stuck", severity="critical"}', value: 1}

  - name: all nodes are down
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1 1 0x28}
      - {series: 'up{job="kafka", instance="b"}', values: 1 1 0x28}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="NodeDown"}', value: 2}
          - {labels: '{alertname="ClusterDown"}', value: 1}
          - {labels: '{alertname="NoActiveController"}', value: 1}

  - name: service discovery has removed all nodes
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1 1 stale}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="ClusterDown"}', value: 1}
          - {labels: '{alertname="NoActiveController"}', value: 1}

  - name: the quorum has no leader
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="NoActiveController"}', value: 1}

  - name: the lag is unknown
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_consumergroup_lag_sum{job="kafka", instance="a", consumergroup="g", topic="t"}', values: NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="ConsumerGroupLagUnknown"}', value: 1}

  - name: the alert of a group continues when the coordinator moves
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'ottla_problems{job="kafka", instance="a", kind="group", subject="g", severity="warning"}', values: 1x8 stale}
      - {series: 'ottla_problems{job="kafka", instance="b", kind="group", subject="g", severity="warning"}', values: _x10 1x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="ApplicationProblem"}', value: 1}

  - name: damage that is repaired at once is only a warning
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'ottla_log_damaged_replicas{job="kafka", instance="a"}', values: 0x5 1 1 0x20}
      - {series: 'ottla_log_repaired_segments_total{job="kafka", instance="a"}', values: 0x6 1x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="SegmentsRepaired"}', value: 1}

  - name: all other thresholds are exceeded
    interval: 1m
    input_series:
      - {series: 'up{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="b"}', values: 1x30}
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_server_replicamanager_underminisrpartitioncount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_server_replicamanager_underreplicatedpartitions{job="kafka", instance="a"}', values: 1x30}
      - {series: 'kafka_log_logmanager_offlinelogdirectorycount{job="kafka", instance="a"}', values: 1x30}
      - {series: 'ottla_log_damaged_replicas{job="kafka", instance="a"}', values: 1x30}
      - {series: 'ottla_log_lost_offsets{job="kafka", instance="a"}', values: 1x30}
      - {series: 'ottla_log_repaired_segments_total{job="kafka", instance="a"}', values: 0x10 1x20}
      - {series: 'ottla_scrub_pass_age_seconds{job="kafka", instance="a", logDirectory="/data"}', values: 1300000x30}
      - {series: 'ottla_log_directory_total_bytes{job="kafka", instance="a", logDirectory="/data"}', values: 100x30}
      - {series: 'ottla_log_directory_usable_bytes{job="kafka", instance="a", logDirectory="/data"}', values: 5x30}
      - {series: 'process_max_fds{job="kafka", instance="a"}', values: 100x30}
      - {series: 'process_open_fds{job="kafka", instance="a"}', values: 90x30}
      - {series: 'ottla_certificate_expiry_time_seconds{job="kafka", instance="a", subject="CN=a"}', values: 86400x30}
      - {series: 'ottla_problems{job="kafka", instance="a", kind="group", subject="g", severity="error"}', values: 1x30}
      - {series: 'kafka_network_requestmetrics_errors_total{job="kafka", instance="a", error="KAFKA_STORAGE_ERROR"}', values: 0+60x30}
      - {series: 'kafka_server_socket_server_metrics_failed_authentication_total{job="kafka", instance="a", listener="SSL"}', values: 0+60x30}
      - {series: 'ottla_throttled_requests_total{job="kafka", instance="a"}', values: 0+60x30}
      - {series: 'kafka_server_brokertopicmetrics_remotecopylagbytes{job="kafka", instance="a", topic="t"}', values: 5x30}
      - {series: 'kafka_server_brokertopicmetrics_remotecopybytes_total{job="kafka", instance="a", topic="t"}', values: 9x30}
      - {series: 'kafka_server_replicamanager_partitionswithlatetransactionscount{job="kafka", instance="a"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SeveralActiveControllers"}', value: 1}
          - {labels: '{alertname="OfflinePartitions"}', value: 1}
          - {labels: '{alertname="UnderMinIsrPartitions"}', value: 1}
          - {labels: '{alertname="UnderReplicatedPartitions"}', value: 1}
          - {labels: '{alertname="LogDirectoryOffline"}', value: 1}
          - {labels: '{alertname="ReplicaDamaged"}', value: 1}
          - {labels: '{alertname="RecordsLost"}', value: 1}
          - {labels: '{alertname="SegmentsRepaired"}', value: 1}
          - {labels: '{alertname="ScrubOverdue"}', value: 1}
          - {labels: '{alertname="RemoteCopyStalled"}', value: 1}
          - {labels: '{alertname="DiskSpaceLow"}', value: 1}
          - {labels: '{alertname="FileDescriptorsLow"}', value: 1}
          - {labels: '{alertname="CertificateExpires"}', value: 1}
          - {labels: '{alertname="ApplicationProblem"}', value: 1}
          - {labels: '{alertname="ServerErrors"}', value: 1}
          - {labels: '{alertname="FailedAuthentications"}', value: 1}
          - {labels: '{alertname="ClientsThrottled"}', value: 1}
          - {labels: '{alertname="HangingTransactions"}', value: 1}
