{{- /* Checks the settings as those of a single node, except for the ones that depend on the listeners, files or providers of a pod. */}}
{{- $settings := dict }}
{{- range $key, $value := .Values.config }}
{{- if not (or (regexMatch "^(listener|ssl|sasl|config|controller|metadata\\.log|remote|rsm|rlmm|ottla)\\.|listener|log\\.dir" $key) (contains "${" (toString $value))) }}
{{- $_ := set $settings $key $value }}
{{- end }}
{{- end }}
{{- if and $settings .Values.preUpgradeChecks }}
{{- $check := dict "name" "check" "args" (list "check" "--container") }}
{{- include "ottla.job" (dict "root" . "name" "check-config" "events" "pre-install,pre-upgrade" "retries" 0 "commands" (list $check) "settings" $settings) }}
{{- end }}

{{- $quorum := list }}
{{- if .Values.controllers.dynamic }}
{{- $firstUnused := add (include "ottla.controllers" .) (ternary 1000 0 .Values.controllers.dedicated) }}
{{- $quorum = append $quorum (dict "name" "quorum" "args" (list "cluster" "make-dynamic")) }}
{{- $quorum = append $quorum (dict "name" "voters" "args" (list "cluster" "remove-controller" "--from-id" (toString $firstUnused) "--yes")) }}
{{- end }}

{{- /* A StatefulSet restarts its last pod also while an earlier one is down, and ignores the disruption budget. */}}
{{- if .Values.preUpgradeChecks }}
{{- $health := dict "name" "health" "args" (list "cluster" "health" "--wait" "30s") }}
{{- $drain := dict "name" "drain" "args" (list "broker" "decommission" "--from-id" (toString (int .Values.brokers)) "--yes") }}
{{- /* A pod that returns with the volume of a removed broker would stay decommissioned. */}}
{{- $unset := list "config" "unset" "broker/default" "--yes" }}
{{- range until (int .Values.brokers) }}{{ $unset = append $unset (printf "ottla.balancer.decommissioned.%d" .) }}{{ end }}
{{- $reuse := dict "name" "reuse" "args" $unset }}
{{- include "ottla.job" (dict "root" . "name" "pre-upgrade" "events" "pre-upgrade,pre-rollback" "retries" 0 "commands" (concat (list $health $drain $reuse) $quorum)) }}
{{- else if $quorum }}
{{- /* A rollback to this revision renders no templates, so checks.yaml cannot refuse it. */}}
{{- include "ottla.job" (dict "root" . "name" "pre-upgrade" "events" "pre-rollback" "retries" 0 "commands" $quorum) }}
{{- end }}

{{- /* The timeout lets the first command wait for a new cluster. A cluster reads min.insync.replicas from the file only at its creation.
The command does not write an unchanged value, which would clear the ELRs. */}}
{{- $balancing := printf "ottla.balancer.auto=%s" (join "," .Values.balancing.automatic) }}
{{- $inSync := printf "min.insync.replicas=%v" (get .Values.config "min.insync.replicas" | default (include "ottla.minInSyncReplicas" .)) }}
{{- $commands := list (dict "name" "defaults" "args" (list "config" "set" "broker/default" $balancing $inSync "--yes" "-X" "default.api.timeout.ms=300000")) }}
{{- if $quorum }}
{{- $commands = concat $commands $quorum }}
{{- /* A controller that a failed upgrade has removed does not add itself again. */}}
{{- range include "ottla.nodes" . | fromJsonArray }}{{ if .controller }}
{{- $address := printf "CONTROLLER://%s.%s:9090" .pod (include "ottla.domain" $) }}
{{- $commands = append $commands (dict "name" (printf "voter-%s" .id) "args" (list "cluster" "add-controller" .id $address "--wait" "10m")) }}
{{- end }}{{ end }}
{{- end }}
{{- range $index, $user := .Values.auth.users }}
{{- $file := printf "/secret/%s" ($user.passwordSecret.key | default "password") }}
{{- $commands = append $commands (dict "name" (printf "user-%d" $index) "secret" $user.passwordSecret.name "args" (list "user" "create" $user.name "--replace" "--password-file" $file)) }}
{{- range $number, $rule := $user.allow }}
{{- $commands = append $commands (dict "name" (printf "user-%d-acl-%d" $index $number) "args" (concat (list "acl" "allow" $user.name) (splitList " " $rule))) }}
{{- end }}
{{- end }}
{{ include "ottla.job" (dict "root" . "name" "setup" "events" "post-install,post-upgrade,post-rollback" "retries" 2 "commands" $commands) }}

{{- $health := dict "name" "health" "args" (list "cluster" "health" "--wait" "1m") }}
{{ include "ottla.job" (dict "root" . "name" "test" "events" "test" "retries" 0 "commands" (list $health)) }}
