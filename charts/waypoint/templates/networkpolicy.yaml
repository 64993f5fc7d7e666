{{- range include "waypoint.list" . | fromJsonArray }}
{{- if (.networkPolicy).enabled }}{{/* the key is missing if a release reuses older values */}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .name | quote }}
  namespace: {{ .namespace | quote }}
  labels:
    {{- include "waypoint.labels" (dict "w" . "root" $) | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      gateway.networking.k8s.io/gateway-name: {{ .name | quote }}
  policyTypes: [Ingress]
  ingress:
    # Tunnels can come from anywhere in the mesh and are authenticated. 15020 and 15090 are for Prometheus, and 15021 is for the kubelet.
    - ports:
        - {port: 15008, protocol: TCP}
        - {port: 15020, protocol: TCP}
        - {port: 15021, protocol: TCP}
        - {port: 15090, protocol: TCP}
{{- end }}
{{- end }}
