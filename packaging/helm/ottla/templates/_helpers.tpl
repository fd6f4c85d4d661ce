{{- define "ottla.name" -}}
{{ .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) (contains .Chart.Name .Release.Name)) }}
{{- end }}

{{- define "ottla.serviceAccount" -}}
{{ (.Values.serviceAccount).name | default (include "ottla.name" .) }}
{{- end }}

{{- define "ottla.domain" -}}
{{ .Release.Namespace }}.svc.{{ trimSuffix "." .Values.clusterDomain }}
{{- end }}

{{- define "ottla.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "ottla.labels" -}}
{{ include "ottla.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- range $key, $value := .Values.commonLabels }}
{{- if regexMatch "^app.kubernetes.io/(name|instance|version|managed-by|component)$" $key }}{{ fail (printf "commonLabels: the chart sets %s" $key) }}{{ end }}
{{ quote $key }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/* The number of voters. */}}
{{- define "ottla.controllers" -}}
{{ .Values.controllers.count | default (ternary 3 1 (or .Values.controllers.dedicated (ge (int .Values.brokers) 3))) }}
{{- end }}

{{/* 16 bytes in base64, which are the same in each rendering. */}}
{{- define "ottla.clusterId" -}}
{{- $alias := ternary "" (printf "/%s" .Chart.Name) (eq .Chart.Name "ottla") -}}
{{ .Values.clusterId | default (printf "%s/%s%s" .Release.Namespace .Release.Name $alias | sha256sum | trunc 16 | b64enc | trimSuffix "==") }}
{{- end }}

{{- define "ottla.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "ottla.name" .)) }}
{{- end }}

{{/* All nodes as JSON. A broker's id is its ordinal, and the ids of dedicated controllers start at 1000. */}}
{{- define "ottla.nodes" -}}
{{- $name := include "ottla.name" . }}
{{- $controllers := include "ottla.controllers" . | int }}
{{- $dedicated := .Values.controllers.dedicated }}
{{- $nodes := list }}
{{- range until (int .Values.brokers) }}
{{- $nodes = append $nodes (dict "id" (toString .) "pod" (printf "%s-%d" $name .) "broker" true "controller" (and (not $dedicated) (lt . $controllers))) }}
{{- end }}
{{- range until (ternary $controllers 0 $dedicated) }}
{{- $nodes = append $nodes (dict "id" (toString (add 1000 .)) "pod" (printf "%s-controller-%d" $name .) "broker" false "controller" true) }}
{{- end }}
{{- toJson $nodes }}
{{- end }}

{{/* The StatefulSets as JSON, each with one of its nodes. All brokers are in one StatefulSet, also those that are controllers. Two StatefulSets would restart two
brokers at the same time. */}}
{{- define "ottla.statefulSets" -}}
{{- $name := include "ottla.name" . }}
{{- $nodes := include "ottla.nodes" . | fromJsonArray }}
{{- $sets := list (dict "name" $name "replicas" .Values.brokers "size" .Values.storage.size "sample" (first $nodes)) }}
{{- if .Values.controllers.dedicated }}
{{- $sample := index $nodes (int .Values.brokers) }}
{{- $sets = append $sets (dict "name" (printf "%s-controller" $name) "replicas" (include "ottla.controllers" .) "size" .Values.controllers.storageSize "sample" $sample) }}
{{- end }}
{{- toJson $sets }}
{{- end }}

{{/* The commands that create the users, ACLs and topics, as JSON. */}}
{{- define "ottla.provisioning" -}}
{{- $commands := list }}
{{- range $user := .Values.auth.users }}
{{- with .passwordSecret }}
{{- $commands = append $commands (list "user" "create" $user.name "--replace" "--password-file" (printf "/passwords/%s/%s" .name (.key | default "password"))) }}
{{- end }}
{{- range .allow }}{{ $commands = append $commands (concat (list "acl" "allow" $user.name) (splitList " " .)) }}{{ end }}
{{- end }}
{{- range .Values.topics }}
{{- $create := list "topic" "create" .name "--if-not-exists" }}
{{- with .partitions }}{{ $create = append $create (printf "--partitions=%d" (int .)) }}{{ end }}
{{- with .replicationFactor }}{{ $create = append $create (printf "--replication-factor=%d" (int .)) }}{{ end }}
{{- range $key, $value := .config }}{{ if not (kindIs "invalid" $value) }}
{{- $create = append $create (printf "--topic-config=%s=%s" $key (include "ottla.value" (dict "key" $key "value" $value))) }}
{{- end }}{{ end }}
{{- $commands = append $commands $create }}
{{- end }}
{{- toJson $commands }}
{{- end }}

{{/* The values whose change would break the cluster. A value that is added here must be omitted while it has its default, so that the selectors of
installed releases stay the same. */}}
{{- define "ottla.fixed" -}}
{{ if .Values.controllers.dynamic -}}
controllers.dynamic: "true"
{{- else -}}
controllers.count: {{ include "ottla.controllers" . | quote }}
{{- end }}
controllers.dedicated: {{ .Values.controllers.dedicated | quote }}
clusterId: {{ include "ottla.clusterId" . | quote }}
tls.enabled: {{ .Values.tls.enabled | quote }}
{{- if and .Values.auth.enabled (not .Values.tls.enabled) }}
auth.enabled: "true"
{{- end }}
{{- if .Values.storage.ephemeral }}
storage.ephemeral: "true"
{{- end }}
{{- if gt (int .Values.storage.volumes) 1 }}
storage.volumes: {{ .Values.storage.volumes | quote }}
{{- end }}
{{- end }}
