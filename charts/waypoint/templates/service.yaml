{{- range include "waypoint.list" . | fromJsonArray }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .name | quote }}
  namespace: {{ .namespace | quote }}
  labels:
    {{- include "waypoint.labels" (dict "w" . "root" $) | nindent 4 }}
    # Without this label, an enrolled namespace binds the Service to the waypoint itself.
    gateway.istio.io/managed: istio.io-mesh-controller
  annotations:
    # ztunnel prefers a waypoint in its own zone, as with istiod's Service.
    {{- include "waypoint.merge" (list (dict "networking.istio.io/traffic-distribution" "PreferClose") .serviceAnnotations) | fromJson | toYaml | nindent 4 }}
spec:
  type: ClusterIP
  {{- with .ipFamilyPolicy | default "PreferDualStack" }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- with .ipFamilies }}
  ipFamilies:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  ports:
    - {name: status-port, port: 15021, protocol: TCP, appProtocol: tcp}
    - {name: mesh, port: 15008, protocol: TCP, appProtocol: hbone}
  # istiod uses this label to find the Gateway's pods.
  selector:
    gateway.networking.k8s.io/gateway-name: {{ .name | quote }}
{{- end }}
