{{- range include "waypoint.list" . | fromJsonArray }}
{{- $scope := dict "w" . "root" $ }}
{{- $selector := dict "gateway.networking.k8s.io/gateway-name" .name }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .name | quote }}
  namespace: {{ .namespace | quote }}
  labels:
    {{- $own := include "waypoint.labels" $scope | fromYaml }}
    {{- $_ := set $own "gateway.istio.io/managed" "istio.io-mesh-controller" }}
    {{- include "waypoint.merge" (list (.deploymentLabels | default dict) $own) | fromJson | toYaml | nindent 4 }}
  {{- with .deploymentAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if not .hpa.enabled }}
  replicas: {{ int .replicas }}
  {{- end }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      {{- toYaml .rollingUpdate | nindent 6 }}
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      annotations:
        {{- $annotations := dict
          "istio.io/rev" ($.Values.istio.revision | default "default")
          "prometheus.io/path" "/stats/prometheus"
          "prometheus.io/port" "15020"
          "prometheus.io/scrape" "true" }}
        {{- include "waypoint.merge" (list $annotations .podAnnotations) | fromJson | toYaml | nindent 8 }}
      labels:
        {{- $labels := dict
          "gateway.istio.io/managed" "istio.io-mesh-controller"
          "gateway.networking.k8s.io/gateway-class-name" "istio-waypoint"
          "gateway.networking.k8s.io/gateway-name" .name
          "istio.io/dataplane-mode" "none"
          "service.istio.io/canonical-name" .name
          "service.istio.io/canonical-revision" "latest"
          "sidecar.istio.io/inject" "false" }}
        {{- with $.Values.istio.network }}{{ $_ := set $labels "topology.istio.io/network" . }}{{ end }}
        {{- include "waypoint.merge" (list $labels .podLabels) | fromJson | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ .serviceAccount | quote }}
      terminationGracePeriodSeconds: {{ int .drain.terminationGracePeriodSeconds }}
      {{- with .seccompProfile }}
      securityContext:
        # At the pod level, this also applies to added containers.
        seccompProfile:
          {{- toYaml . | nindent 10 }}
      {{- end }}
      {{- with .image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ if kindIs "map" . }}{{ .name | quote }}{{ else }}{{ . | quote }}{{ end }}
        {{- end }}
      {{- end }}
      {{- with .dnsPolicy }}
      dnsPolicy: {{ . }}
      {{- end }}
      {{- with .dnsConfig }}
      dnsConfig:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        {{- if not (hasKey . "labelSelector") }}{{ $_ := set . "labelSelector" (dict "matchLabels" $selector) }}{{ end }}
        - {{ toYaml . | indent 10 | trim }}
        {{- end }}
      {{- end }}
      {{- with .initContainers }}
      initContainers:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        {{- include "waypoint.container" $scope | nindent 8 }}
        {{- with .additionalContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "waypoint.volumes" $scope | nindent 8 }}
{{- end }}
