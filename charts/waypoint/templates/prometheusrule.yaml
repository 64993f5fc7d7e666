{{- if (.Values.prometheusRule).enabled }}{{/* the key is missing if a release reuses older values */}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ printf "%s-gowaypoint" .Release.Name | trunc 253 | quote }}
  namespace: {{ .Values.prometheusRule.namespace | default .Release.Namespace | quote }}
  labels:
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    app.kubernetes.io/name: {{ .Chart.Name }}
    app.kubernetes.io/instance: {{ .Release.Name | quote }}
    app.kubernetes.io/managed-by: {{ .Release.Service }}
spec:
  {{- .Files.Get "alerts.yaml" | trim | nindent 2 }}
{{- end }}
