apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ottla.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
  {{- if not .Values.storage.ephemeral }}
  annotations:
    # The volumes remain too, and a new installation must have their fixed values.
    helm.sh/resource-policy: keep
  {{- end }}
data:
  fixed: | {{- include "ottla.fixed" . | nindent 4 }}
  controllers: {{ include "ottla.controllers" . | quote }}
  client.properties: | {{- include "ottla.clientProperties" . | nindent 4 }}
  {{- range include "ottla.nodes" . | fromJsonArray }}
  {{- if .controller }}
  voter-{{ .id }}: {{ .pod }}
  {{- end }}
  {{ .pod }}.properties: | {{- include "ottla.serverProperties" (dict "root" $ "node" .) | trim | nindent 4 }}
  {{- end }}
