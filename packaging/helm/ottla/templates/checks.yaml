{{- /* The rules that values.schema.json cannot express. */}}
{{- $name := include "ottla.name" . }}
{{- $controllers := include "ottla.controllers" . | int }}
{{- if gt (len $name) 40 }}
{{- fail "the name of the release is too long for the names of the pods. Set fullnameOverride to at most 40 characters" }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" $name) }}
{{- fail "the name of the release must start with a letter and have no dots, because it is part of the names of Services" }}
{{- end }}
{{- if and (not .Values.controllers.dedicated) (lt (int .Values.brokers) $controllers) }}
{{- fail (printf "brokers: must be at least controllers.count (%d), unless controllers.dedicated is true" $controllers) }}
{{- end }}
{{- if and .Values.auth.enabled (eq .Values.tls.enabled (not (empty .Values.auth.nodePasswordSecret))) }}
{{- fail "auth.enabled: requires either tls.enabled or auth.nodePasswordSecret, because the nodes authenticate with a certificate or a password" }}
{{- end }}
{{- if and (or .Values.auth.users .Values.auth.nodePasswordSecret (.Values.auth.oauth).jwksUrl) (not .Values.auth.enabled) }}
{{- fail "auth.users, auth.nodePasswordSecret and auth.oauth: require auth.enabled" }}
{{- end }}
{{- range .Values.auth.users }}
{{- if not (or .passwordSecret ($.Values.auth.oauth).jwksUrl) }}{{ fail (printf "auth.users: %s needs a passwordSecret, unless auth.oauth is set" .name) }}{{ end }}
{{- if eq .name "ottla-node" }}{{ fail "auth.users: the name ottla-node is reserved for the nodes" }}{{ end }}
{{- end }}
{{- range .Values.topics }}{{ if gt (int .replicationFactor) (int $.Values.brokers) }}
{{- fail (printf "topics: the replicationFactor of %s is larger than brokers" .name) }}
{{- end }}{{ end }}
{{- if and .Values.storage.ephemeral (eq $controllers 1) (or .Values.controllers.dedicated (gt (int .Values.brokers) 1)) }}
{{- fail "storage.ephemeral: requires a single node or at least three controllers, because the only controller would lose the metadata with its pod" }}
{{- end }}
{{- if and (or .Values.tls.secretName .Values.tls.issuerRef .Values.external.tlsSecretName) (not .Values.tls.enabled) }}
{{- fail "tls.secretName, tls.issuerRef and external.tlsSecretName: require tls.enabled" }}
{{- end }}
{{- if and .Values.tls.subject .Values.tls.issuerRef }}
{{- fail "tls.subject: cannot be combined with tls.issuerRef" }}
{{- end }}
{{- if and (eq .Values.external.type "LoadBalancer") (not (contains "{id}" .Values.external.host)) }}
{{- fail "external.host: must contain {id} for LoadBalancer, for example kafka-{id}.example.com" }}
{{- end }}
{{- if and (eq .Values.external.type "LoadBalancer") (not .Values.auth.enabled) (not .Values.external.loadBalancerSourceRanges) }}
{{- fail "external.loadBalancerSourceRanges: is required without auth.enabled, because each client has all permissions. [0.0.0.0/0] admits all addresses" }}
{{- end }}
{{- if and (ne .Values.external.type "None") .Values.tls.enabled (not .Values.external.host) }}
{{- fail "external.host: is required with tls.enabled, because the certificate must have this name" }}
{{- end }}
{{- if and .Values.auth.enabled .Values.console.ingress.host (not .Values.console.trustedProxies) }}
{{- fail "console.trustedProxies: is required for a login through the Ingress" }}
{{- end }}
{{- /* Without a cluster, as in `helm template`, this finds nothing. The API server then rejects the changed selector. */}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- $defaults := dict "controllers.dynamic" "false" "auth.enabled" "false" "storage.ephemeral" "false" "storage.volumes" "1" }}
{{- $installed := merge (.data.fixed | fromYaml) $defaults }}
{{- $advice := ternary (printf ", or delete the volumes and the ConfigMap %s of the previous installation" $name) "" $.Release.IsInstall }}
{{- $changes := list }}
{{- range $key, $value := merge (include "ottla.fixed" $ | fromYaml) $defaults }}
{{- if and (hasKey $installed $key) (ne $value (get $installed $key)) }}
{{- $reason := ternary ". Only a release that was installed with controllers.dynamic=true can resize its quorum" "" (eq $key "controllers.count") }}
{{- $changes = append $changes (printf "%s: cannot change after the installation. Set it to %q%s%s" $key (get $installed $key) $advice $reason) }}
{{- end }}
{{- end }}
{{- with $changes }}{{ fail (join "\n" .) }}{{ end }}
{{- if $.Release.IsInstall }}
{{- $brokers := 0 }}
{{- range keys .data }}{{ if regexMatch (printf "^%s-[0-9]+\\.properties$" $name) . }}{{ $brokers = add1 $brokers }}{{ end }}{{ end }}
{{- if lt (int $.Values.brokers) $brokers }}
{{- fail (printf "brokers: the previous installation has %d. Install with that number and reduce it with an upgrade%s" $brokers $advice) }}
{{- end }}
{{- if lt $controllers (int .data.controllers) }}
{{- fail (printf "controllers.count: the previous installation has %s. Install with that number and reduce it with an upgrade%s" .data.controllers $advice) }}
{{- end }}
{{- end }}
{{- end }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := omit (.spec.selector.matchLabels | default dict) "ottla/fixed-values" }}
{{- if and (deepEqual $labels (include "ottla.componentSelector" (dict "root" $ "node" (dict "broker" true)) | fromYaml)) (ne .metadata.name $name) }}
{{- fail (printf "fullnameOverride: cannot change after the installation, because the pods would get new volumes. Set it to %q" .metadata.name) }}
{{- end }}
{{- end }}
{{- with ((lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec).volumeClaimTemplates }}
{{- $size := (first .).spec.resources.requests.storage }}
{{- /* The API server normalizes a quantity, so only sizes in the same unit are compared. */}}
{{- if and (ne $size $.Values.storage.size) (regexMatch "^[0-9]+Gi$" $size) (regexMatch "^[0-9]+Gi$" $.Values.storage.size) }}
{{- fail (printf "storage.size: the StatefulSet has %s. See \"Enlarge the volumes\" in the README of the chart" $size) }}
{{- end }}
{{- end }}
