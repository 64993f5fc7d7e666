# The base manifests of every fixture. A fixture's manifests are added to these, and replace any
# that have the same kind and name.
apiVersion: v1
kind: Namespace
metadata:
  name: default
  labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}
---
apiVersion: v1
kind: Namespace
metadata:
  name: other
  labels: {istio.io/dataplane-mode: ambient}
---
apiVersion: v1
kind: Namespace
metadata:
  name: istio-system
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  name: istio-waypoint
spec:
  controllerName: istio.io/mesh-controller
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: waypoint
  labels: {istio.io/waypoint-for: service}
spec:
  gatewayClassName: istio-waypoint
  listeners:
  - {name: mesh, port: 15008, protocol: HBONE}
status:
  addresses:
  - {type: Hostname, value: waypoint.default.svc.cluster.local}
---
apiVersion: v1
kind: Service
metadata:
  name: waypoint
  labels: {gateway.istio.io/managed: istio.io-mesh-controller, gateway.networking.k8s.io/gateway-name: waypoint}
spec:
  clusterIP: 10.96.0.9
  ports:
  - {name: mesh, port: 15008, appProtocol: hbone}
  selector: {gateway.networking.k8s.io/gateway-name: waypoint}
---
apiVersion: v1
kind: Pod
metadata:
  name: waypoint
  labels: {gateway.istio.io/managed: istio.io-mesh-controller, gateway.networking.k8s.io/gateway-name: waypoint}
spec: {serviceAccountName: waypoint}
status: {podIP: 10.244.0.9}
---
# Clients.
apiVersion: v1
kind: Pod
metadata:
  name: sleep
  labels: {app: sleep, version: v7, istio.io/use-waypoint: none}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: sleep}
status: {podIP: 10.244.1.1}
---
apiVersion: v1
kind: Pod
metadata:
  name: curl
  labels: {app: curl, istio.io/use-waypoint: none}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: curl}
status: {podIP: 10.244.1.2}
---
apiVersion: v1
kind: Pod
metadata:
  name: sleep
  namespace: other
  labels: {app: sleep}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: sleep}
status: {podIP: 10.244.2.1}
---
# One application in two versions: v1 is behind HBONE, and v2 is outside the mesh.
apiVersion: v1
kind: Service
metadata: {name: echo}
spec:
  clusterIP: 10.96.0.10
  selector: {app: echo}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: http2, port: 81, targetPort: 8080}
  - {name: grpc, port: 82, targetPort: 8080}
  - {name: tcp, port: 90, targetPort: 8080}
  - {name: any, port: 91, targetPort: 8080}
  - {name: tls, port: 443, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: echo-v1}
spec:
  clusterIP: 10.96.0.11
  selector: {app: echo, version: v1}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: tcp, port: 90, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: echo-v2}
spec:
  clusterIP: 10.96.0.12
  selector: {app: echo, version: v2}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: tcp, port: 90, targetPort: 8080}
---
apiVersion: v1
kind: Pod
metadata:
  name: echo-v1
  labels: {app: echo, version: v1}
  annotations: {ambient.istio.io/redirection: enabled}
spec:
  serviceAccountName: echo
  containers:
  - name: app
    image: echo
    ports: [{containerPort: 8080}]
status: {podIP: 10.244.0.2}
---
apiVersion: v1
kind: Pod
metadata:
  name: echo-v2
  labels: {app: echo, version: v2}
spec:
  serviceAccountName: echo
  containers:
  - name: app
    image: echo
    ports: [{containerPort: 8080}, {containerPort: 80}, {containerPort: 443}] # the last two are for clients that know only its name
status: {podIP: 10.244.0.3}
