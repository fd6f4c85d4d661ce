{{/* The value of a setting. Helm reads all numbers as floats, and would print large ones with an exponent. */}}
{{- define "ottla.value" -}}
{{- $value := .value }}
{{- if and (kindIs "float64" $value) (eq (floor $value) $value) }}
{{- if gt $value 9e15 }}{{ fail (printf "config: put the value of %s in quotes, because Helm rounds such large numbers" .key) }}{{ end }}
{{- $value = int64 $value }}
{{- end }}
{{- toString $value | replace "\\" "\\\\" | replace "\n" "\\n" }}
{{- end }}

{{- define "ottla.minInSyncReplicas" -}}
{{ ternary 2 1 (ge (int .Values.brokers) 3) }}
{{- end }}

{{/* The settings that the chart derives from other values, for the node `.node`. They must not depend on the number of brokers,
whose change would otherwise restart all pods. */}}
{{- define "ottla.managed" -}}
{{- $root := .root }}{{ $node := .node }}{{ $values := $root.Values }}
{{- $domain := include "ottla.domain" $root }}
{{- $host := printf "%s.%s" $node.pod $domain }}
{{- $voters := list }}
{{- range include "ottla.nodes" $root | fromJsonArray }}{{ if .controller }}
{{- $voters = append $voters (printf "%s@%s.%s:9090" .id .pod $domain) }}
{{- end }}{{ end }}
{{- $internal := ternary "SSL" "PLAINTEXT" $values.tls.enabled }}
{{- $client := ternary (print "SASL_" $internal) $internal $values.auth.enabled }}
{{- if $values.auth.nodePasswordSecret }}{{ $internal = $client }}{{ end }}
{{- $roles := list }}{{ $listeners := list }}{{ $advertised := list }}
{{- if $node.broker }}
{{- $roles = list "broker" }}
{{- $listeners = list "INTERNAL://:9091" "CLIENT://:9092" }}
{{- $advertised = list (printf "INTERNAL://%s:9091" $host) (printf "CLIENT://%s:9092" $host) }}
{{- if ne $values.external.type "None" }}
{{- $port := ternary (add $values.external.nodePort 1 $node.id) 9094 (eq $values.external.type "NodePort") }}
{{- $listeners = append $listeners "EXTERNAL://:9094" }}
{{- $advertised = append $advertised (printf "EXTERNAL://%s:%v" ($values.external.host | replace "{id}" $node.id | default "${env:HOST_IP}") $port) }}
{{- end }}
{{- end }}
{{- if $node.controller }}
{{- $roles = append $roles "controller" }}
{{- $listeners = append $listeners "CONTROLLER://:9090" }}
{{- $advertised = append $advertised (printf "CONTROLLER://%s:9090" $host) }}
{{- end -}}
node.id: {{ $node.id | quote }}
process.roles: {{ join "," $roles }}
controller.quorum.voters: {{ join "," $voters | quote }}
{{- /* The voters of a dynamic quorum are in the metadata log. A node with a new volume finds them in controller.quorum.voters, and cannot start a new log
without all of them. */}}
{{- if and $values.controllers.dynamic $node.controller }}
controller.quorum.auto.join.enable: true
{{- end }}
controller.listener.names: CONTROLLER
inter.broker.listener.name: INTERNAL
listeners: {{ join "," $listeners | quote }}
advertised.listeners: {{ join "," $advertised | quote }}
listener.security.protocol.map: CONTROLLER:{{ $internal }},INTERNAL:{{ $internal }},CLIENT:{{ $client }},EXTERNAL:{{ $client }}
{{- /* Apache Kafka rejects the directory lost+found of a volume. */}}
log.dirs: /{{ include "ottla.dataVolumes" . | fromJsonArray | join "/kafka,/" }}/kafka
config.providers: env,node
config.providers.env.class: org.apache.kafka.common.config.provider.EnvVarConfigProvider
config.providers.node.class: ottla.KubernetesNodeConfigProvider
ottla.probe.listeners: ":9645"
ottla.metrics.listeners: ":9404"
{{- /* A login needs TLS, from the console or from a trusted proxy, or a loopback address, which `kubectl port-forward` reaches. */}}
{{- $isLocal := and $values.auth.enabled (not $values.tls.enabled) (not $values.console.trustedProxies) }}
ottla.console.listeners: {{ ternary (ternary "localhost:9644" ":9644" $isLocal) "" (and $node.broker $values.console.enabled) | quote }}
{{- if and $node.broker $values.console.enabled }}
{{- $console := printf "%s-console" (include "ottla.name" $root) }}
ottla.console.allowed.hosts: {{ list (printf "%s.%s" $console $domain) (printf "%s.%s.svc" $console $root.Release.Namespace) $values.console.ingress.host | compact | join "," }}
ottla.console.trusted.proxies: {{ join "," $values.console.trustedProxies | quote }}
{{- if and $values.auth.enabled $values.tls.enabled (not $values.console.trustedProxies) }}
ottla.console.tls.listener: CLIENT
{{- else if and $values.tls.enabled (not $values.auth.enabled) }}
ottla.console.principal: User:ANONYMOUS
{{- end }}
{{- end }}
{{- if $values.tls.enabled }}
ssl.keystore.type: PEM
ssl.keystore.location: /tls
ssl.truststore.type: PEM
ssl.truststore.location: /tls/ca.crt
ssl.allow.san.changes: true
listener.name.internal.ssl.client.auth: required
listener.name.controller.ssl.client.auth: required
{{- if and $node.broker $values.external.tlsSecretName }}
listener.name.external.ssl.keystore.location: /external-tls
{{- end }}
{{- end }}
{{- if $values.auth.enabled }}
{{- $superUsers := list (printf "User:%s" ($values.tls.subject | default (printf "CN=%s,O=%s" (include "ottla.name" $root) $root.Release.Namespace))) }}
{{- if $values.auth.nodePasswordSecret }}
{{- $superUsers = list "User:ottla-node" }}
sasl.mechanism.inter.broker.protocol: PLAIN
sasl.mechanism.controller.protocol: PLAIN
listener.name.internal.sasl.enabled.mechanisms: PLAIN
listener.name.controller.sasl.enabled.mechanisms: PLAIN
{{- end }}
{{- range $values.auth.users }}{{ if .superUser }}{{ $superUsers = append $superUsers (printf "User:%s" .name) }}{{ end }}{{ end }}
authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users: {{ join ";" $superUsers | quote }}
{{- $oauth := $values.auth.oauth | default dict }}
sasl.enabled.mechanisms: SCRAM-SHA-256,SCRAM-SHA-512{{ if $oauth.jwksUrl }},OAUTHBEARER{{ end }}
{{- range $listener := list "client" "external" }}
{{- range list "scram-sha-256" "scram-sha-512" }}
listener.name.{{ $listener }}.{{ . }}.sasl.jaas.config: org.apache.kafka.common.security.scram.ScramLoginModule required;
{{- end }}
{{- if $oauth.jwksUrl }}
listener.name.{{ $listener }}.oauthbearer.sasl.jaas.config: org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;
listener.name.{{ $listener }}.oauthbearer.sasl.server.callback.handler.class: org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler
{{- end }}
{{- end }}
{{- if $oauth.jwksUrl }}
sasl.oauthbearer.jwks.endpoint.url: {{ quote $oauth.jwksUrl }}
sasl.oauthbearer.expected.issuer: {{ required "auth.oauth.issuer: is required with jwksUrl" $oauth.issuer | quote }}
sasl.oauthbearer.expected.audience: {{ required "auth.oauth.audience: is required with jwksUrl" $oauth.audience | quote }}
{{- end }}
{{- end }}
{{- if $values.tiered.url }}
remote.log.storage.system.enable: true
{{- if $node.broker }}
ottla.tiered.url: {{ $values.tiered.url | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The server.properties of `.node`. */}}
{{- define "ottla.serverProperties" -}}
{{- $managed := include "ottla.managed" . | fromYaml }}
{{- range keys (.root.Values.config | default dict) }}{{ if hasKey $managed . }}
{{- fail (printf "config: the chart sets %s from its other values" .) }}
{{- end }}{{ end }}
{{- $replicas := min 3 .root.Values.brokers }}
{{- $inSync := include "ottla.minInSyncReplicas" .root }}
{{- $defaults := dict "min.insync.replicas" $inSync "transaction.state.log.min.isr" $inSync "share.coordinator.state.topic.min.isr" $inSync }}
{{- range list "default" "offsets.topic" "transaction.state.log" "share.coordinator.state.topic" }}
{{- $_ := set $defaults (printf "%s.replication.factor" .) $replicas }}
{{- end }}
{{- $_ := set $defaults "config.providers.env.param.allowlist.pattern" "HOST_IP" }}
{{- range $key, $value := mustMergeOverwrite $defaults $managed }}
{{ $key }}={{ include "ottla.value" (dict "key" $key "value" $value) }}
{{- end }}
{{- end }}

{{/* The settings with which the commands connect as a node. */}}
{{- define "ottla.clientProperties" -}}
bootstrap.servers={{ include "ottla.name" . }}.{{ include "ottla.domain" . }}:9091
{{- if .Values.tls.enabled }}
security.protocol=SSL
ssl.keystore.type=PEM
ssl.keystore.location=/tls
ssl.truststore.type=PEM
ssl.truststore.location=/tls/ca.crt
{{- else if .Values.auth.enabled }}
security.protocol=SASL_PLAINTEXT
config.providers=env
config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="ottla-node" password="${env:NODE_PASSWORD}";
{{- end }}
{{- end }}
