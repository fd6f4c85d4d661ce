# The names in the dashboards of Confluent's jmx-monitoring-stacks.
lowercaseOutputName: true
lowercaseOutputLabelNames: true
rules:
  - {pattern: '^(.+)<type=(.+), name=(.+)><>(?:Count|Value)', name: $1_$2_$3}
  - {pattern: '^(.+)<type=(.+), name=(.+)><>(\d+)thPercentile', name: $1_$2_$3, type: GAUGE, labels: {quantile: 0.$4}}
  - {pattern: 'type=(KafkaRequestHandlerPool), name=(.+)><>(OneMinuteRate)', name: kafka_server_$1_$2_$3, type: GAUGE}
  - {pattern: 'type=socket-server-metrics><>(.+):', name: kafka_server_socketservermetrics_$1, type: GAUGE}
  - {pattern: 'type=([^,]+)><>(.+):', name: kafka_server_$1_$2, type: GAUGE}
