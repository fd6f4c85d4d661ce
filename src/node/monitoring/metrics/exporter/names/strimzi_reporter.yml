# The names of the Strimzi Metrics Reporter.
lowercaseOutputName: true
rules:
  - {pattern: 'name=ClusterId><>Value: (.+)', name: kafka_server_kafkaserver_clusterid_info, type: GAUGE, value: 1, labels: {clusterid: $1}}
  - {pattern: 'type=app-info><>version: (.+)', name: kafka_server_app_info_version_info, type: GAUGE, value: 1, labels: {version: $1}}
  - {pattern: '<>current-state: (.+)', name: kafka_server_raft_metrics_current_state_info, type: GAUGE, value: 1, labels: {current_state: $1}}
  - {pattern: '^(.+)<type=(RequestMetrics), name=(.+Ms|.+Bytes)><>(Count|Sum)', name: $1_$2_$3_$4, type: SUMMARY}
  - {pattern: '^(.+)<type=(.+), name=(.+)><>([1-9]+)0?thPercentile', name: $1_$2_$3, type: SUMMARY, labels: {quantile: 0.$4}}
  - {pattern: '^(.+)<type=(.+), name=(.+)><>Count', name: $1_$2_$3_total, type: COUNTER}
  - {pattern: '^(.+)<type=(.+), name=(.+)><>Value', name: $1_$2_$3, type: GAUGE}
  - {pattern: 'type=([^,]+)><>(.+?)(?:-total)?:', name: kafka_server_$1_$2, type: GAUGE}
