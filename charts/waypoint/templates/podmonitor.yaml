{{- range include "waypoint.list" . | fromJsonArray }}
{{- if (.podMonitor).enabled }}{{/* the key is missing if a release reuses older values */}}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .name | quote }}
  namespace: {{ .namespace | quote }}
  labels:
    {{- include "waypoint.merge" (list (include "waypoint.labels" (dict "w" . "root" $) | fromYaml) .podMonitor.labels) | fromJson | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      gateway.networking.k8s.io/gateway-name: {{ .name | quote }}
  podMetricsEndpoints:
    - port: metrics
      path: /stats/prometheus
      {{- with .podMonitor.interval }}
      interval: {{ . | quote }}
      {{- end }}
{{- end }}
{{- end }}
