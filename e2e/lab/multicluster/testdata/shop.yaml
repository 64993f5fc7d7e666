# Applied to both clusters, with CLUSTER replaced.
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient}}
---
apiVersion: v1
kind: Namespace
metadata: {name: web, labels: {istio.io/dataplane-mode: ambient}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: waypoint
  namespace: shop
  labels: {istio.io/waypoint-for: service}
  annotations: {sidecar.istio.io/proxyImage: "gowaypoint.lab/waypoint:test"}
spec:
  gatewayClassName: istio-waypoint
  listeners: [{name: mesh, port: 15008, protocol: HBONE}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: cart, namespace: shop}
---
apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: shop
  labels: {istio.io/global: "true", istio.io/use-waypoint: waypoint, istio.io/ingress-use-waypoint: "true"}
spec:
  selector: {app: cart}
  ports:
  - {name: http, port: 80, targetPort: 5000}
  - {name: http2, port: 81, targetPort: 5000}
  - {name: plain, port: 82, targetPort: 5000} # protocol detection
  - {name: tcp, port: 90, targetPort: 5003}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart-CLUSTER, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart, version: CLUSTER}}
    spec:
      serviceAccountName: cart
      containers:
      - name: app
        image: gowaypoint.lab/helloworld:v1
        env: [{name: SERVICE_VERSION, value: CLUSTER}, {name: SHUTDOWN_DELAY, value: 5s}]
        readinessProbe: {tcpSocket: {port: 5000}, periodSeconds: 1}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: front, namespace: web}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: other, namespace: web}
---
apiVersion: v1
kind: Pod
metadata: {name: front-CLUSTER, namespace: web, labels: {app: front}}
spec:
  serviceAccountName: front
  containers: [{name: app, image: "gowaypoint.lab/helloworld:v1", args: [pause]}]
---
apiVersion: v1
kind: Pod
metadata: {name: other-CLUSTER, namespace: web, labels: {app: other}}
spec:
  serviceAccountName: other
  containers: [{name: app, image: "gowaypoint.lab/helloworld:v1", args: [pause]}]
---
# Other clusters must not reach this Service.
apiVersion: v1
kind: Service
metadata: {name: private, namespace: web}
spec:
  selector: {app: front}
  ports: [{name: http, port: 80, targetPort: 5000}]
---
# Only the client "front" and the ingress gateway may call cart, and over HTTP only with GET.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: cart, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  action: ALLOW
  rules:
  - from: [{source: {principals: [cluster.local/ns/web/sa/front, cluster.local/ns/edge/sa/edge-istio]}}]
    to: [{operation: {methods: [GET]}}]
  - from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]
    to: [{operation: {ports: ["90"]}}]
---
# Each waypoint that a request passes adds one X-Hop header.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: cart, namespace: shop}
spec:
  parentRefs: [{kind: Service, group: "", name: cart, port: 80}]
  rules:
  - filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: x-hop, value: CLUSTER}]}}]
    backendRefs: [{name: cart, port: 80}]
