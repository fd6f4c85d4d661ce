{{- /* The Jobs, in the order in which they run. */}}
{{- $name := include "ottla.name" . }}
{{- $brokers := int .Values.brokers }}
{{- $sets := include "ottla.statefulSets" . | fromJsonArray }}
{{- $isInstalled := not (empty (lookup "v1" "ConfigMap" .Release.Namespace $name)) }}
{{- $provisioning := include "ottla.provisioning" . | fromJsonArray }}

{{- /* 1. Checks the values in the environment of a node. If the installation may create parts of that environment, the first check runs after it. */}}
{{- if .Values.preUpgradeChecks }}
{{- $needsAccount := not (empty .Values.tiered.url) }}
{{- $events := "pre-install,pre-upgrade,test" }}
{{- if or $needsAccount .Values.tls.issuerRef (contains "/charts/" .Template.BasePath) }}
{{- $lacksAccount := and .Release.IsUpgrade (not (lookup "v1" "ServiceAccount" .Release.Namespace (include "ottla.serviceAccount" .))) }}
{{- $events = ternary "post-upgrade,test" "post-install,pre-upgrade,test" $lacksAccount }}
{{- end }}
{{- range $sets }}
{{- $steps := list (dict "action" "rejectUnknownSettings" "advice" "Correct the value config.") }}
{{- $advice := "Correct the values or the Secrets. To skip this check, set preUpgradeChecks=false." }}
{{- $steps = append $steps (dict "args" (list "check" "--container") "advice" $advice) }}
{{- if .sample.broker }}{{ range $provisioning }}{{ $steps = append $steps (dict "action" "validate" "args" . "advice" $advice) }}{{ end }}{{ end }}
{{- $job := ternary "check-config" "check-controller" .sample.broker }}
{{- include "ottla.job" (dict "root" $ "name" $job "events" $events "weight" -2 "steps" $steps "node" .sample "passwords" .sample.broker "serviceAccount" $needsAccount) }}
{{- end }}
{{- end }}

{{- /* 2. Requires a healthy cluster if the upgrade restarts a ready pod. A StatefulSet restarts its last pod also while an earlier one is down, and ignores the
disruption budget. `helm template` cannot see the pods. */}}
{{- $restartsReadyPod := not $isInstalled }}
{{- range $set := $sets }}
{{- $checksum := include "ottla.checksum" (dict "root" $ "node" $set.sample) }}
{{- range until (int $set.replicas) }}{{ with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $set.name .) }}
{{- if ne $checksum (dig "metadata" "annotations" "ottla/checksum" "" .) }}
{{- range .status.conditions }}{{ if and (eq .type "Ready") (eq .status "True") }}{{ $restartsReadyPod = true }}{{ end }}{{ end }}
{{- end }}
{{- end }}{{ end }}
{{- end }}
{{- if and .Values.preUpgradeChecks $restartsReadyPod }}
{{- $advice := "This upgrade would restart ready pods. Repair the cluster first, or accept an interruption with preUpgradeChecks=false." }}
{{- $health := dict "args" (list "cluster" "health" "--wait" "30s") "ifExists" "/config/fixed" "advice" $advice }}
{{- include "ottla.job" (dict "root" . "name" "health" "events" "pre-upgrade" "weight" -1 "steps" (list $health)) }}
{{- end }}

{{- /* 3. Removes the brokers and voters that only the installed ConfigMap has. If their numbers stay the same, this Job does not connect to the cluster. */}}
{{- $advice := "No pod was changed. If this was a rollback, end it with: helm rollback RELEASE CURRENT_REVISION" }}
{{- $drain := list "broker" "decommission" "--from-id" (toString $brokers) "--yes" }}
{{- $steps := list (dict "args" $drain "ifExists" (printf "/config/%s-%d.properties" $name $brokers) "advice" $advice) }}
{{- range until $brokers }}
{{- /* A pod that returns with the volume of a removed broker would stay decommissioned. */}}
{{- $unset := list "config" "unset" "broker/default" "--yes" (printf "ottla.balancer.drain.%d" .) (printf "ottla.balancer.decommissioned.%d" .) }}
{{- $steps = append $steps (dict "args" $unset "ifExists" "/config/fixed" "unlessExists" (printf "/config/%s-%d.properties" $name .) "optional" true) }}
{{- end }}
{{- $quorum := list }}
{{- if .Values.controllers.dynamic }}
{{- $firstUnused := add (include "ottla.controllers" .) (ternary 1000 0 .Values.controllers.dedicated) | toString }}
{{- $quorum = list (list "cluster" "make-dynamic") (list "cluster" "remove-controller" "--from-id" $firstUnused "--yes") }}
{{- range $quorum }}{{ $steps = append $steps (dict "args" . "ifExists" (printf "/config/voter-%s" $firstUnused) "advice" $advice) }}{{ end }}
{{- /* The quorum must be dynamic before it grows. It is still static if the setup Job of the installation has failed. */}}
{{- $steps = append $steps (dict "args" (first $quorum) "ifExists" "/config/fixed" "unlessExists" (printf "/config/voter-%d" (sub $firstUnused 1)) "optional" true) }}
{{- end }}
{{- include "ottla.job" (dict "root" . "name" "resize" "events" "pre-upgrade,pre-rollback" "steps" $steps) }}

{{- /* 4. Applies the values that are stored in the cluster. A cluster reads min.insync.replicas from the file only at its creation. The command does not write an
unchanged value, which would clear the ELRs. The second decommission unregisters a removed broker that has restarted during the first one. */}}
{{- $balancing := printf "ottla.balancer.auto=%s" (join "," .Values.balancing.automatic) }}
{{- $inSync := printf "min.insync.replicas=%v" (get (.Values.config | default dict) "min.insync.replicas" | default (include "ottla.minInSyncReplicas" .)) }}
{{- $commands := prepend $quorum (list "config" "set" "broker/default" $balancing $inSync "--yes") }}
{{- /* A controller that a failed upgrade has removed does not add itself again. */}}
{{- range include "ottla.nodes" . | fromJsonArray }}{{ if and $quorum .controller }}
{{- $address := printf "CONTROLLER://%s.%s:9090" .pod (include "ottla.domain" $) }}
{{- $commands = append $commands (list "cluster" "add-controller" .id $address "--wait" "10m") }}
{{- end }}{{ end }}
{{- $steps = list }}
{{- range concat $commands (list $drain) $provisioning }}
{{- /* Without `--wait`, Helm starts this Job while the pods start. */}}
{{- $steps = append $steps (dict "args" (concat . (list "-X" "default.api.timeout.ms=300000"))) }}
{{- end }}
{{- include "ottla.job" (dict "root" . "name" "setup" "events" "post-install,post-upgrade,post-rollback" "retries" 3 "steps" $steps "passwords" true) }}

{{- include "ottla.job" (dict "root" . "name" "test" "events" "test" "steps" (list (dict "args" (list "cluster" "health" "--wait" "1m")))) }}
