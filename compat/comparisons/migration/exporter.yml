# The metrics that `ottla canary report` reads, under their usual names.
lowercaseOutputName: true
includeObjectNames: ["kafka.server:type=BrokerTopicMetrics,*", "kafka.network:type=RequestMetrics,*"]
rules:
  - pattern: kafka.server<type=BrokerTopicMetrics, name=(\w+)PerSec><>Count
    name: kafka_server_brokertopicmetrics_$1_total
    type: COUNTER
  - pattern: kafka.network<type=RequestMetrics, name=ErrorsPerSec, request=(\w+), error=(\w+)><>Count
    name: kafka_network_requestmetrics_errors_total
    type: COUNTER
    labels: { request: $1, error: $2 }
  - pattern: kafka.network<type=RequestMetrics, name=TotalTimeMs, request=(\w+)><>99thPercentile
    name: kafka_network_requestmetrics_totaltimems
    type: GAUGE
    labels: { request: $1, quantile: "0.99" }
