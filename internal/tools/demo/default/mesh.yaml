# Two versions of Istio's helloworld behind a waypoint. To load your own manifests, run `waypoint demo -f DIR`.
apiVersion: v1
kind: Namespace
metadata:
  name: default
  labels:
    istio.io/dataplane-mode: ambient
    istio.io/use-waypoint: waypoint
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: waypoint
  labels:
    istio.io/waypoint-for: service
  annotations:
    sidecar.istio.io/proxyImage: localhost/gowaypoint/waypoint:0.1.0 # "waypoint authz" then predicts gowaypoint.
spec:
  gatewayClassName: istio-waypoint
  listeners:
  - name: mesh
    port: 15008
    protocol: HBONE
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: curl # The default client. The x-demo-as header selects another one.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: admin
---
apiVersion: v1
kind: Service
metadata:
  name: helloworld
  labels:
    app: helloworld
spec:
  selector:
    app: helloworld
  ports:
  - name: http
    port: 5000
---
# One Service per version, for use as route backends.
apiVersion: v1
kind: Service
metadata:
  name: helloworld-v1
spec:
  selector:
    app: helloworld
    version: v1
  ports:
  - name: http
    port: 5000
---
apiVersion: v1
kind: Service
metadata:
  name: helloworld-v2
spec:
  selector:
    app: helloworld
    version: v2
  ports:
  - name: http
    port: 5000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: helloworld-v1
spec:
  replicas: 1
  selector:
    matchLabels:
      app: helloworld
      version: v1
  template:
    metadata:
      labels:
        app: helloworld
        version: v1
    spec:
      serviceAccountName: helloworld
      containers:
      - name: helloworld
        image: docker.io/istio/examples-helloworld-v1:1.0
        ports:
        - containerPort: 5000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: helloworld-v2
spec:
  replicas: 1
  selector:
    matchLabels:
      app: helloworld
      version: v2
  template:
    metadata:
      labels:
        app: helloworld
        version: v2
    spec:
      serviceAccountName: helloworld
      containers:
      - name: helloworld
        image: docker.io/istio/examples-helloworld-v2:1.0
        ports:
        - containerPort: 5000
