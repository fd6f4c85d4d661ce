apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ottla.name" . }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
data:
  fixed: | {{- include "ottla.fixed" . | nindent 4 }}
  client.properties: | {{- include "ottla.clientProperties" . | nindent 4 }}
  {{- range include "ottla.nodes" . | fromJsonArray }}
  {{ .pod }}.properties: | {{- include "ottla.serverProperties" (dict "root" $ "node" .) | trim | nindent 4 }}
  {{- end }}
