# Uses the options that public files rarely have.
lowercaseOutputLabelNames: true
includeObjectNames: ["kafka.server:*", "kafka.c?ntroller:name=*Count,type=*", "kafka.log:type=Log*,*", "kafka.network:type=RequestMetrics"]
excludeObjectNames: ["*:topic=__*,*", "kafka.server:type=ShareGroupMetrics,*"]
excludeObjectNameAttributes:
  "kafka.server:type=raft-metrics": [current-vote]
  "kafka.server:*": [Value]
rules:
  - {pattern: unused, name: a_$1, labels: {host: '${HOST}', empty: }}
  - {pattern: 'name=IsrShrinksPerSec><>MeanRate: \d+\.\d+', name: double}
  - {pattern: 'name=ProducerIdCount', name: ''}
  - {pattern: 'name=BrokerState><>Value: 3', name: running_info, value: 1, type: GAUGE}
  - {pattern: 'name=(?<kind>Leader|Partition)Count', name: duplicate}
  - {pattern: 'name=(?<kind>Isr\w+)PerSec><>Count', name: '1.${kind}__x', type: COUNTER, valueFactor: 0.001}
  - {pattern: '(?i)NAME=globaltopiccount><>value: (\d+)', name: topics_total, value: $1, type: GAUGE, labels: {Text: '\$1 $10'}}
  - {pattern: '<>current-state: (.+)', name: state, value: 1, cache: true, labels: {State: $1}}
  - {pattern: 'name=((?!Total|Failed)\w+)PerSec(?:, topic=(.+))?><>(\w+)_minute_rate', attrNameSnakeCase: true, name: $1, labels: {topic: $2, Minutes: $3}}
  - {pattern: 'kafka\.(log|controller)', attrNameSnakeCase: true, type: GAUGE}
  - {pattern: '-total:', type: COUNTER}
  - pattern: raft-metrics|client-id|RequestMetrics|ShareGroupMetrics
