{{/* A hook that runs `.steps` with `ottla helm-hook`, which defines their fields. With `.node`, it has the settings, variables and files of that node.
The ConfigMap and the Secrets are optional: a step then names the missing file, whereas a pod that cannot start only causes a timeout. */}}
{{- define "ottla.job" -}}
{{- $root := .root }}{{ $values := $root.Values }}{{ $hooks := $values.hooks | default dict }}
{{- $secrets := list }}
{{- if .passwords }}{{ range $values.auth.users }}{{ with .passwordSecret }}{{ $secrets = append $secrets .name | uniq }}{{ end }}{{ end }}{{ end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "ottla.name" $root }}-{{ .name }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" $root | nindent 4 }}
  annotations:
    helm.sh/hook-weight: {{ .weight | default 0 | quote }}
    helm.sh/hook: {{ .events }}
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: {{ .retries | default 0 }}
  template:
    metadata:
      {{- $selector := include "ottla.selector" $root | fromYaml }}
      labels: {{ merge (dict "app.kubernetes.io/component" .name) $selector ($hooks.podLabels | default dict) ($values.commonLabels | default dict) | toJson }}
      annotations: {{ $hooks.podAnnotations | default dict | toJson }}
    spec:
      {{- include "ottla.pod" (dict "root" $root "own" dict) | nindent 6 }}
      affinity: {{ pick ($values.affinity | default dict) "nodeAffinity" | toJson }}
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      {{- if .serviceAccount }}
      serviceAccountName: {{ include "ottla.serviceAccount" $root }}
      {{- end }}
      automountServiceAccountToken: false
      containers:
        - name: ottla
          {{- include "ottla.container" $root | nindent 10 }}
          args:
            - helm-hook
            {{- range .steps }}
            - {{ toJson . | replace "$" "$$" | toJson }}
            {{- end }}
          resources: {{ $hooks.resources | default dict | toJson }}
          env:
            {{- include "ottla.clientVariables" $root | nindent 12 }}
            {{- if .node }}
            {{- include "ottla.nodeVariables" (dict "root" $root "properties" (include "ottla.serverProperties" .)) | nindent 12 }}
          envFrom: {{ toJson $values.envFrom }}
            {{- end }}
          volumeMounts:
            {{- include "ottla.mounts" . | nindent 12 }}
            {{- range $index, $secret := $secrets }}
            - {name: password-{{ $index }}, mountPath: /passwords/{{ $secret }}}
            {{- end }}
      volumes:
        {{- include "ottla.volumes" (dict "root" $root "node" .node "isJob" true "waitsForCertificate" (contains "post-" .events)) | nindent 8 }}
        {{- range $index, $secret := $secrets }}
        - {name: password-{{ $index }}, secret: {secretName: {{ quote $secret }}, optional: true}}
        {{- end }}
{{- end }}
