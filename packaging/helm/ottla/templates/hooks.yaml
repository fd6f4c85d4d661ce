{{- $drain := dict "name" "drain" "args" (list "broker" "decommission" "--from-id" (toString (int .Values.brokers)) "--yes") }}
{{- include "ottla.job" (dict "root" . "name" "drain" "events" "pre-upgrade,pre-rollback" "retries" 1 "commands" (list $drain)) }}

{{- /* The timeout lets the first command wait for a new cluster. */}}
{{- $balancing := printf "ottla.balancer.auto=%s" (join "," .Values.balancing.automatic) }}
{{- $commands := list (dict "name" "balancing" "args" (list "config" "set" "broker/default" $balancing "--yes" "-X" "default.api.timeout.ms=300000")) }}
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
