# The waypoint sends the requests for stock to the gateway of mixed.yaml, as it
# would to an egress gateway. istiod applies ISTIO_MUTUAL only to a destination
# that does not use the waypoint itself.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: mutual, namespace: shop}
spec:
  hosts: [stock]
  http: [{route: [{destination: {host: edge-istio.edge.svc.cluster.local, port: {number: 8443}}}]}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: mutual, namespace: shop}
spec:
  host: edge-istio.edge.svc.cluster.local
  trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}
