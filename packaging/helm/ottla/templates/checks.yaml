{{- /* The rules that values.schema.json cannot express. */}}
{{- $name := include "ottla.name" . }}
{{- $controllers := include "ottla.controllers" . | int }}
{{- if gt (len $name) 40 }}
{{- fail "the name of the release is too long: the names of the pods would not be valid" }}
{{- end }}
{{- if and (not .Values.controllers.dedicated) (lt (int .Values.brokers) $controllers) }}
{{- fail (printf "brokers: must be at least controllers.count (%d), unless controllers.dedicated is true" $controllers) }}
{{- end }}
{{- if and .Values.auth.enabled (not .Values.tls.enabled) }}
{{- fail "auth.enabled: requires tls.enabled, because the nodes authenticate with their certificate" }}
{{- end }}
{{- if and .Values.auth.users (not .Values.auth.enabled) }}
{{- fail "auth.users: requires auth.enabled" }}
{{- end }}
{{- if and (or .Values.tls.secretName .Values.tls.issuerRef) (not .Values.tls.enabled) }}
{{- fail "tls.secretName and tls.issuerRef: require tls.enabled" }}
{{- end }}
{{- if and .Values.tls.subject .Values.tls.issuerRef }}
{{- fail "tls.subject: cannot be combined with tls.issuerRef" }}
{{- end }}
{{- if and (eq .Values.external.type "LoadBalancer") (not (contains "{id}" .Values.external.host)) }}
{{- fail "external.host: must contain {id} for LoadBalancer, for example kafka-{id}.example.com" }}
{{- end }}
{{- if and (ne .Values.external.type "None") .Values.tls.enabled (not .Values.external.host) }}
{{- fail "external.host: is required with tls.enabled, because the certificate must have this name" }}
{{- end }}
{{- if and .Values.auth.enabled .Values.console.ingress.host (not .Values.console.trustedProxies) }}
{{- fail "console.trustedProxies: is required for a login through the Ingress" }}
{{- end }}
{{- /* Without a cluster, as in `helm template`, this finds nothing. The API server then rejects the changed selector. */}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- $installed := .data.fixed | fromYaml }}
{{- range $key, $value := include "ottla.fixed" $ | fromYaml }}
{{- if and (hasKey $installed $key) (ne $value (get $installed $key)) }}
{{- fail (printf "%s: cannot change after the installation. Set it to %q" $key (get $installed $key)) }}
{{- end }}
{{- end }}
{{- end }}
