{{- if .Values.monitoring.enabled }}
{{- $name := include "ottla.name" . }}
{{- $job := printf "%s/%s" .Release.Namespace $name }}
{{- $labels := include "ottla.labels" . | fromYaml | merge (dict) (.Values.monitoring.labels | default dict) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels:
      {{- include "ottla.selector" . | nindent 6 }}
      app.kubernetes.io/component: metrics
  endpoints:
    - port: metrics
      relabelings:
        - {targetLabel: job, replacement: {{ $job }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{ toJson $labels }}
{{- $alerts := .Files.Get "files/alerts.yml" | replace "job=\"kafka\"" (printf "job=%q" $job) | fromYaml }}
{{- $nodes := include "ottla.nodes" . | fromJsonArray | len }}
spec:
  groups:
    {{- toYaml $alerts.groups | nindent 4 }}
    # Service discovery removes the target of a missing pod, so NodeDown does not fire for it.
    - name: ottla-kubernetes
      rules:
        - alert: PodMissing
          expr: count(up{job="{{ $job }}"}) < {{ $nodes }}
          for: 2m
          labels: {severity: warning}
          annotations: {summary: "Prometheus finds only {{ "{{ $value }}" }} of the {{ $nodes }} pods of {{ $job }}."}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{ merge (dict "grafana_dashboard" "1") $labels | toJson }}
data:
  {{ .Release.Namespace }}-{{ $name }}.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
