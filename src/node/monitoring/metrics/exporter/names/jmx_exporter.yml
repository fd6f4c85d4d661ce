# The default names. Built-in rules see only the keys `type` and `name` of an MBean; its other keys become labels.
lowercaseOutputName: true
rules:
  - {pattern: 'name=ClusterId><>Value: (.+)', name: kafka_server_kafkaserver_clusterid, type: GAUGE, value: 1, labels: {clusterid: $1}}
  - {pattern: 'type=app-info><>version: (.+)', name: kafka_server_app_info, type: GAUGE, value: 1, labels: {version: $1}}
  - {pattern: 'type=app-info><>Version: (.+)', name: kafka_server_app_info_version, type: GAUGE, value: 1, labels: {version: $1}}
  - {pattern: 'name=(linux-disk-.+)><>Value', name: kafka_server_kafkaserver_$1, type: COUNTER}
  - {pattern: 'name=(RequestHandlerAvgIdle)Percent><>OneMinuteRate', name: kafka_server_kafkarequesthandlerpool_$1percent, type: GAUGE}
  - {pattern: 'name=(RequestHandlerAvgIdle)Percent><>MeanRate', name: kafka_server_kafkarequesthandlerpool_$1_percent, type: GAUGE}
  - {pattern: '^(.+)<type=(.+), name=(.+)PerSec><>Count', name: $1_$2_$3_total, type: COUNTER}
  - {pattern: '^(.+)<type=(RequestMetrics), name=(.+)><>(Count|Sum)', name: $1_$2_$3_$4, type: SUMMARY}
  - {pattern: '^(.+)<type=(.+), name=(.+)><>(\d+)thPercentile', name: $1_$2_$3, type: SUMMARY, labels: {quantile: 0.$4}}
  - {pattern: '^(.+)<type=(.+), name=(.+)><>Count', name: $1_$2_$3_count, type: COUNTER}
  - {pattern: '^(.+)<type=(.+), name=(.+)><>Value', name: $1_$2_$3, type: GAUGE}
  - {pattern: '<>current-state: (.+)', name: kafka_server_raftmetrics_current_state, type: GAUGE, value: 1, labels: {current_state: $1}}
  - {pattern: 'type=raft-channel-metrics><>(.+-total):', name: kafka_server_raftchannelmetrics_$1, type: COUNTER}
  - {pattern: 'type=(raft|broker)-(channel|metadata)?-?metrics><>(.+):', name: kafka_server_$1$2metrics_$3, type: GAUGE}
  - {pattern: 'type=([^,]+)><>(.+-total|.+-killed-count):', name: kafka_server_$1_$2, type: COUNTER}
  - {pattern: 'type=([^,]+)><>(.+):', name: kafka_server_$1_$2, type: GAUGE}
