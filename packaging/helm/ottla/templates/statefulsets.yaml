{{- range $set := include "ottla.statefulSets" . | fromJsonArray }}
{{- with $ }}
{{- $context := dict "root" . "node" $set.sample }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  replicas: {{ $set.replicas }}
  serviceName: {{ include "ottla.name" . }}-nodes
  # The first pod is not ready without the other voters.
  podManagementPolicy: Parallel
  updateStrategy: {{ toJson .Values.updateStrategy }}
  selector:
    matchLabels: {{- include "ottla.fixedSelector" $context | nindent 6 }}
  {{- $annotations := dict "ottla/checksum" (include "ottla.checksum" $context) }}
  template: {{- include "ottla.podTemplate" (dict "root" . "node" $set.sample "annotations" $annotations) | nindent 4 }}
  {{- if not .Values.storage.ephemeral }}
  volumeClaimTemplates:
    {{- range include "ottla.dataVolumes" $context | fromJsonArray }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: {{ . }}}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $set.size | quote }}}}
        {{- with coalesce $.Values.storage.className ($.Values.global).storageClass ($.Values.global).defaultStorageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
    {{- end }}
  {{- end }}
{{- if gt (int $set.replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $set.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ottla.componentSelector" $context | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
