# An Envoy ingress gateway, and a pod with a sidecar behind the waypoint.
apiVersion: v1
kind: Namespace
metadata: {name: edge}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: edge}
spec:
  gatewayClassName: istio
  listeners:
  - {name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
  - name: mtls
    port: 8443
    protocol: HTTPS
    tls: {mode: Terminate, options: {gateway.istio.io/tls-terminate-mode: ISTIO_MUTUAL}}
    allowedRoutes: {namespaces: {from: All}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: edge, namespace: shop}
spec:
  parentRefs: [{name: edge, namespace: edge}]
  rules:
  - backendRefs: [{name: cart, port: 80}]
  - {matches: [{path: {value: /anything}}], backendRefs: [{name: cart, port: 81}]}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: stock, namespace: shop}
---
apiVersion: v1
kind: Service
metadata: {name: stock, namespace: shop, labels: {istio.io/use-waypoint: waypoint}}
spec:
  selector: {app: stock}
  ports:
  - {name: http, port: 80, targetPort: 5000}
  - {name: http2, port: 81, targetPort: 5004}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: stock, namespace: shop}
spec:
  selector: {matchLabels: {app: stock}}
  template:
    metadata: {labels: {app: stock, version: v1, sidecar.istio.io/inject: "true", istio.io/dataplane-mode: none}}
    spec:
      serviceAccountName: stock
      containers: [{name: app, image: "gowaypoint.lab/helloworld:v1", env: [{name: SERVICE_VERSION, value: stock}]}]
