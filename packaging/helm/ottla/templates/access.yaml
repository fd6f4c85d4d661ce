{{- $name := include "ottla.name" . }}
{{- if dig "create" true (.Values.serviceAccount | default dict) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "ottla.serviceAccount" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
  annotations: {{ toJson (.Values.serviceAccount).annotations }}
{{- end }}
{{- if .Values.rack.enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}.{{ $name }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}.{{ $name }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ .Release.Namespace }}.{{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "ottla.serviceAccount" . }}, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
{{- if .Values.tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  secretName: {{ include "ottla.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  commonName: {{ $name }}
  subject: {organizations: [{{ .Release.Namespace | quote }}]}
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ include "ottla.domain" . }}
    {{- range include "ottla.nodes" . | fromJsonArray }}
    - {{ .pod }}.{{ include "ottla.domain" $ }}
    {{- end }}
    {{- if and (ne .Values.external.type "None") (not .Values.external.tlsSecretName) }}
    {{- $hosts := list (replace "{id}" "bootstrap" .Values.external.host) }}
    {{- range until (int .Values.brokers) }}{{ $hosts = append $hosts (replace "{id}" (toString .) $.Values.external.host) }}{{ end }}
    {{- if regexMatch "^[0-9.]+$" .Values.external.host }}
  ipAddresses:
    {{- end }}
    {{- uniq $hosts | toYaml | nindent 4 }}
    {{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "ottla.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {matchLabels: {{ include "ottla.selector" . | fromYaml | toJson }}}}]
    - {ports: [{port: client}], from: {{ toJson .Values.networkPolicy.clients }}}
    - {ports: [{port: console}], from: {{ toJson .Values.networkPolicy.console }}}
    - {ports: [{port: metrics}], from: {{ toJson .Values.networkPolicy.metrics }}}
    {{- if ne .Values.external.type "None" }}
    - {ports: [{port: external}]}
    {{- end }}
{{- end }}
