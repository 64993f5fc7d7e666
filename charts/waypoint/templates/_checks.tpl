{{/*
waypoint.check (list id waypoint): fails if Kubernetes would reject an object or accept a harmful one.
The error explains what to change. values.schema.json validates individual values.
*/}}
{{- define "waypoint.check" -}}
{{- $id := index . 0 -}}
{{- $w := index . 1 -}}

{{- $zero := list "0" "0%" -}}
{{- if and (has (toString $w.rollingUpdate.maxSurge) $zero) (has (toString $w.rollingUpdate.maxUnavailable) $zero) -}}
  {{- fail (printf "waypoints: %s has rollingUpdate.maxSurge and maxUnavailable 0, so no pod could ever be replaced; raise one of them" $id) -}}
{{- end -}}

{{- range $name, $limit := $w.resources.limits -}}
  {{- $request := get ($w.resources.requests | default dict) $name -}}
  {{- if and $request (gt (include "waypoint.quantity" $request | float64) (include "waypoint.quantity" $limit | float64)) -}}
    {{- fail (printf "waypoints: %s has resources.requests.%s %v above resources.limits.%s %v" $id $name $request $name $limit) -}}
  {{- end -}}
{{- end -}}

{{- with $w.seccompProfile -}}
  {{- if ne (eq (toString (get . "type")) "Localhost") (not (empty (get . "localhostProfile"))) -}}
    {{- fail (printf "waypoints: %s has seccompProfile.type %v; set localhostProfile if and only if the type is Localhost" $id (get . "type")) -}}
  {{- end -}}
{{- end -}}

{{- if and (eq (toString $w.dnsPolicy) "None") (empty (get ($w.dnsConfig | default dict) "nameservers")) -}}
  {{- fail (printf "waypoints: %s has dnsPolicy None and no dnsConfig.nameservers; add a name server" $id) -}}
{{- end -}}
{{- if and (eq (toString $w.ipFamilyPolicy) "SingleStack") (gt (len ($w.ipFamilies | default list)) 1) -}}
  {{- fail (printf "waypoints: %s has ipFamilyPolicy SingleStack and two ipFamilies" $id) -}}
{{- end -}}

{{- range $w.tolerations -}}
  {{- $exists := eq (toString (get . "operator")) "Exists" -}}
  {{- if and $exists (hasKey . "value") -}}{{- fail (printf "waypoints: %s has a toleration with operator Exists and a value; remove one of them" $id) -}}{{- end -}}
  {{- if and (not $exists) (not (get . "key")) -}}{{- fail (printf "waypoints: %s has a toleration without a key; to tolerate all taints, set operator: Exists" $id) -}}{{- end -}}
  {{- if and (hasKey . "tolerationSeconds") (ne (toString (get . "effect")) "NoExecute") -}}
    {{- fail (printf "waypoints: %s has a toleration with tolerationSeconds, which requires effect NoExecute" $id) -}}
  {{- end -}}
{{- end -}}

{{- $volumes := dict -}}
{{- range $w.volumes -}}
  {{- if hasKey $volumes .name -}}{{- fail (printf "waypoints: %s has the volume %s twice" $id .name) -}}{{- end -}}
  {{- $_ := set $volumes .name true -}}
{{- end -}}
{{- range list "workload-socket" "istio-envoy" "go-proxy-envoy" "istio-data" "go-proxy-data" "istio-podinfo" "istio-token" "istiod-ca-cert" -}}{{- $_ := set $volumes . true -}}{{- end -}}
{{- $paths := dict -}}
{{- range list "/var/run/secrets/workload-spiffe-uds" "/var/run/secrets/istio" "/var/lib/istio/data" "/etc/istio/proxy" "/var/run/secrets/tokens" "/etc/istio/pod" -}}{{- $_ := set $paths . true -}}{{- end -}}
{{- range $w.volumeMounts -}}
  {{- if not (hasKey $volumes .name) -}}{{- fail (printf "waypoints: %s mounts the volume %s, which is not among its volumes" $id .name) -}}{{- end -}}
  {{- if hasKey $paths .mountPath -}}{{- fail (printf "waypoints: %s has two volumeMounts at %s" $id .mountPath) -}}{{- end -}}
  {{- $_ := set $paths .mountPath true -}}
{{- end -}}

{{- $containers := dict "istio-proxy" true -}}
{{- range concat ($w.initContainers | default list) ($w.additionalContainers | default list) -}}
  {{- if hasKey $containers .name -}}{{- fail (printf "waypoints: %s has two containers %s; names must be unique, and istio-proxy is reserved" $id .name) -}}{{- end -}}
  {{- $_ := set $containers .name true -}}
{{- end -}}

{{- if $w.pdb.enabled -}}{{- include "waypoint.checkBudget" . -}}{{- end -}}
{{- end -}}

{{/* waypoint.checkBudget: rejects a PodDisruptionBudget that allows no evictions, because it blocks node drains. Kubernetes rounds percentages up. */}}
{{- define "waypoint.checkBudget" -}}
{{- $id := index . 0 -}}
{{- $w := index . 1 -}}
{{- $pods := ternary $w.hpa.minReplicas $w.replicas $w.hpa.enabled | int -}}
{{- if and (hasKey $w.pdb "minAvailable") (hasKey $w.pdb "maxUnavailable") -}}
  {{- fail (printf "waypoints: %s has pdb.minAvailable and pdb.maxUnavailable; set only one of them" $id) -}}
{{- end -}}
{{- if hasKey $w.pdb "minAvailable" -}}
  {{- $least := $w.pdb.minAvailable -}}
  {{- if kindIs "string" $least -}}{{- $least = div (add (mul (trimSuffix "%" $least | int) $pods) 99) 100 -}}{{- end -}}
  {{- if and (gt $pods 0) (ge (int $least) $pods) -}}
    {{- fail (printf "waypoints: %s has %d pods and pdb.minAvailable %v: this would block node drains; use more pods or maxUnavailable" $id $pods $w.pdb.minAvailable) -}}
  {{- end -}}
{{- end -}}
{{- if and (hasKey $w.pdb "maxUnavailable") (has (toString $w.pdb.maxUnavailable) (list "0" "0%")) -}}
  {{- fail (printf "waypoints: %s has pdb.maxUnavailable %v: this would block node drains; allow at least one pod" $id $w.pdb.maxUnavailable) -}}
{{- end -}}
{{- end -}}

{{/* waypoint.quantity: converts a Kubernetes quantity, such as 100m or 1Gi, to a number. */}}
{{- define "waypoint.quantity" -}}
{{- $text := toString . -}}
{{- $unit := regexFind "[a-zA-Z]+$" $text -}}
{{- $factors := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 "Ei" 1152921504606846976 -}}
{{- mulf (trimSuffix $unit $text | float64) (get $factors $unit | float64) -}}
{{- end -}}
