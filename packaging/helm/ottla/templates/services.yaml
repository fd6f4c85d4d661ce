{{- $name := include "ottla.name" . }}
{{- $selector := include "ottla.selector" . | fromYaml }}
{{- $brokers := merge (dict "app.kubernetes.io/component" "broker") $selector }}
# The address for bootstrap.servers. It leads to the brokers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  selector: {{ toJson $brokers }}
  ports:
    - {name: internal, port: 9091}
    - {name: client, port: 9092}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "ottla.labels" . | nindent 4 }}
    app.kubernetes.io/component: metrics
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ toJson $selector }}
  ports:
    - {name: metrics, port: 9404, targetPort: metrics}
{{- range include "ottla.nodes" . | fromJsonArray }}
---
# The address of a Service survives a restart of its pod. DNS would return the previous address of the pod for 30 seconds.
apiVersion: v1
kind: Service
metadata:
  name: {{ .pod }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ .pod }}}
  ports:
    {{- if .controller }}
    - {name: controller, port: 9090}
    {{- end }}
    {{- if .broker }}
    - {name: internal, port: 9091}
    - {name: client, port: 9092}
    {{- end }}
{{- end }}
{{- if ne .Values.external.type "None" }}
{{- range $index := until (add1 .Values.brokers | int) }}
{{- $id := ternary "bootstrap" (toString (sub $index 1)) (eq $index 0) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-external-{{ $id }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.external.annotations | replace "{id}" $id }}
spec:
  type: {{ $.Values.external.type }}
  {{- if eq $.Values.external.type "LoadBalancer" }}
  loadBalancerSourceRanges: {{ toJson $.Values.external.loadBalancerSourceRanges }}
  {{- end }}
  {{- if eq $index 0 }}
  selector: {{ toJson $brokers }}
  {{- else }}
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $id }}}
  {{- end }}
  ports:
    - name: external
      port: 9094
      {{- if eq $.Values.external.type "NodePort" }}
      nodePort: {{ add $.Values.external.nodePort $index }}
      {{- end }}
{{- end }}
{{- end }}
