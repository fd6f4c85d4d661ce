{{/* The fields that the pods of nodes and Jobs share. `.own` overrides the values for scheduling. */}}
{{- define "ottla.pod" -}}
{{- $values := .root.Values }}
{{- $pullSecrets := $values.image.pullSecrets | default list }}
{{- range ($values.global).imagePullSecrets }}{{ $pullSecrets = append $pullSecrets (ternary (dict "name" .) . (kindIs "string" .)) }}{{ end -}}
enableServiceLinks: false
securityContext: {{ toJson $values.podSecurityContext }}
imagePullSecrets: {{ uniq $pullSecrets | toJson }}
nodeSelector: {{ .own.nodeSelector | default $values.nodeSelector | toJson }}
tolerations: {{ .own.tolerations | default $values.tolerations | toJson }}
{{- with $values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end }}

{{- define "ottla.container" -}}
{{- $repository := .Values.image.repository }}
{{- with (.Values.global).imageRegistry }}
{{- $repository = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^(localhost|[^/]*[.:][^/]*)/" $repository "") }}
{{- end -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "ottla.clientVariables" -}}
- {name: OTTLA_CONFIG, value: /config/client.properties}
{{- with .Values.auth.nodePasswordSecret }}
- {name: NODE_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote .name }}, key: {{ .key | default "password" | quote }}}}}
{{- end }}
{{- end }}

{{/* The variables of a node, with the additional settings `.properties`. The value `config` is part of the pod template, so that a wrong setting reaches
only the pods that the rollout has replaced. It is one variable, because Helm 3 does not remove a variable that a failed upgrade has added. */}}
{{- define "ottla.nodeVariables" -}}
{{- $values := .root.Values }}
{{- $lines := list .properties }}
{{- range $key, $value := $values.config }}{{ if not (kindIs "invalid" $value) }}
{{- $lines = append $lines (printf "%s=%s" $key (include "ottla.value" (dict "key" $key "value" $value)) | replace "$" "$$") }}
{{- end }}{{ end }}
{{- if $values.auth.nodePasswordSecret }}{{ range list "internal" "controller" }}
{{- $login := `org.apache.kafka.common.security.plain.PlainLoginModule required username="ottla-node" password="$(NODE_PASSWORD)" user_ottla-node="$(NODE_PASSWORD)";` }}
{{- $lines = append $lines (printf "listener.name.%s.plain.sasl.jaas.config=%s" . $login) }}
{{- end }}{{ end -}}
- {name: CLUSTER_ID, value: {{ include "ottla.clusterId" .root | quote }}}
- {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
- {name: OTTLA_PROPERTIES, value: {{ compact $lines | join "\n" | printf "%s\n" | quote }}}
{{- $names := list }}
{{- range $values.env }}{{ $names = append $names .name }}
- {{ toJson . }}
{{- end }}
{{- if and ($values.auth.oauth).jwksUrl (not (has "KAFKA_OPTS" $names)) }}
- {name: KAFKA_OPTS, value: {{ printf "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=%s" $values.auth.oauth.jwksUrl | quote }}}
{{- end }}
{{- end }}

{{/* The names of the data volumes of `.node`, as JSON. */}}
{{- define "ottla.dataVolumes" -}}
{{- $names := list "data" }}
{{- if .node.broker }}{{ range untilStep 1 (int .root.Values.storage.volumes) 1 }}{{ $names = append $names (printf "data-%d" .) }}{{ end }}{{ end }}
{{- toJson $names }}
{{- end }}

{{/* The mounts of a client, and with `.node` those of that node. Without subPath, the kubelet updates a renewed certificate, and the node loads it. */}}
{{- define "ottla.mounts" -}}
- {name: config, mountPath: /config}
{{- if .root.Values.tls.enabled }}
- {name: tls, mountPath: /tls}
{{- end }}
{{- if .node }}
{{- if and .node.broker .root.Values.external.tlsSecretName }}
- {name: external-tls, mountPath: /external-tls}
{{- end }}
{{- range include "ottla.dataVolumes" . | fromJsonArray }}
- {name: {{ . }}, mountPath: /{{ . }}}
{{- end }}
{{- range .root.Values.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The volumes for "ottla.mounts", except for the claims. */}}
{{- define "ottla.volumes" -}}
{{- $values := .root.Values -}}
- {name: config, configMap: {name: {{ include "ottla.name" .root }}, optional: {{ .isJob }}}}
{{- if $values.tls.enabled }}
{{- /* The Jobs that run after an installation wait for the certificate of cert-manager. */}}
- {name: tls, secret: {secretName: {{ include "ottla.tlsSecret" .root }}, optional: {{ and .isJob (not .waitsForCertificate) }}}}
{{- end }}
{{- if .node }}
{{- if and .node.broker $values.external.tlsSecretName }}
- {name: external-tls, secret: {secretName: {{ $values.external.tlsSecretName }}, optional: {{ .isJob }}}}
{{- end }}
{{- if or .isJob $values.storage.ephemeral }}
{{- range include "ottla.dataVolumes" . | fromJsonArray }}
- {name: {{ . }}, emptyDir: {}}
{{- end }}
{{- end }}
{{- range $values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The labels of all pods in the StatefulSet of `.node`. */}}
{{- define "ottla.componentSelector" -}}
{{ include "ottla.selector" .root }}
app.kubernetes.io/component: {{ ternary "broker" "controller" .node.broker }}
{{- end }}

{{/* The selector of that StatefulSet. It is immutable, so the API server rejects a change of the fixed values. */}}
{{- define "ottla.fixedSelector" -}}
{{ include "ottla.componentSelector" . }}
ottla/fixed-values: {{ include "ottla.fixed" .root | sha256sum | trunc 8 | quote }}
{{- end }}

{{/* A checksum of the pod template and the settings of `.node`. An upgrade restarts the pods that have a different checksum. */}}
{{- define "ottla.checksum" -}}
{{ print (include "ottla.podTemplate" . | fromYaml | toJson) (include "ottla.serverProperties" .) | sha256sum }}
{{- end }}

{{/* The pod template of the StatefulSet of `.node`, with the additional `.annotations`. */}}
{{- define "ottla.podTemplate" -}}
{{- $root := .root }}{{ $values := $root.Values }}
{{- $own := ternary dict $values.controllers .node.broker }}
{{- $selector := include "ottla.componentSelector" . | fromYaml }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
{{- $antiAffinity := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
{{- if eq $values.antiAffinity "required" }}{{ $antiAffinity = dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}{{ end }}
{{- $affinity := dict "podAntiAffinity" $antiAffinity }}
{{- range $key, $value := $own.affinity | default $values.affinity }}{{ $_ := set $affinity $key $value }}{{ end -}}
metadata:
  labels: {{ merge (include "ottla.fixedSelector" . | fromYaml) ($values.podLabels | default dict) ($values.commonLabels | default dict) | toJson }}
  annotations: {{ merge (.annotations | default dict) ($values.podAnnotations | default dict) | toJson }}
spec:
  {{- include "ottla.pod" (dict "root" $root "own" $own) | nindent 2 }}
  serviceAccountName: {{ include "ottla.serviceAccount" $root }}
  automountServiceAccountToken: {{ $values.rack.enabled }}
  terminationGracePeriodSeconds: {{ $values.terminationGracePeriodSeconds }}
  topologySpreadConstraints:
    - {topologyKey: {{ $values.rack.label }}, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {{ toJson $selector }}}}
  affinity: {{ toJson $affinity }}
  containers:
    - name: ottla
      {{- include "ottla.container" $root | nindent 6 }}
      args: [--container]
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        {{- $rack := "" }}
        {{- if and $values.rack.enabled .node.broker }}
        {{- $rack = printf "broker.rack=${node:$(NODE_NAME):%s}" $values.rack.label }}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        {{- end }}
        {{- include "ottla.clientVariables" $root | nindent 8 }}
        {{- include "ottla.nodeVariables" (dict "root" $root "properties" $rack) | nindent 8 }}
      envFrom: {{ toJson $values.envFrom }}
      ports:
        - {name: controller, containerPort: 9090}
        - {name: internal, containerPort: 9091}
        - {name: client, containerPort: 9092}
        - {name: external, containerPort: 9094}
        - {name: metrics, containerPort: 9404}
        - {name: console, containerPort: 9644}
        - {name: probes, containerPort: 9645}
      livenessProbe: {httpGet: {path: /live, port: probes}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
      # A node stays ready until it stops, so only a node that does not respond reaches the threshold.
      readinessProbe: {httpGet: {path: /ready, port: probes}, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 5}
      resources: {{ ternary $values.resources $own.resources .node.broker | toJson }}
      volumeMounts:
        {{- include "ottla.mounts" . | nindent 8 }}
        - {name: config, mountPath: /mnt/shared/config/server.properties, subPathExpr: $(POD_NAME).properties}
    {{- range $values.sidecars }}
    - {{ toJson . }}
    {{- end }}
  volumes: {{- include "ottla.volumes" (dict "root" $root "node" .node "isJob" false) | nindent 4 }}
{{- end }}
