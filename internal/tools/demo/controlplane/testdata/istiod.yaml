# The resources of the cluster whose istiod sent waypoint/config/testdata/{lds,cds,eds}.json.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: waypoint
spec:
  gatewayClassName: istio-waypoint
  listeners:
  - {name: mesh, port: 15008, protocol: HBONE}
---
apiVersion: v1
kind: Service
metadata:
  name: helloworld
  labels:
    istio.io/use-waypoint: waypoint
spec:
  clusterIP: 10.96.244.186
  selector:
    app: helloworld
  ports:
  - {name: http, port: 5000}
  - {name: tcp-echo, port: 9000}
  - {name: auto, port: 7000}
  - {name: grpc, port: 6000}
---
apiVersion: v1
kind: Pod
metadata:
  name: helloworld-v1
  labels: {app: helloworld, version: v1}
spec:
  containers:
  - name: helloworld
---
apiVersion: v1
kind: Pod
metadata:
  name: helloworld-v2
  labels: {app: helloworld, version: v2, istio.io/dataplane-mode: none}
spec:
  containers:
  - name: helloworld
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: allow-get
spec:
  targetRefs:
  - {group: "", kind: Service, name: helloworld}
  rules:
  - to:
    - operation:
        methods: ["GET"]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: hello
spec:
  parentRefs:
  - {group: "", kind: Service, name: helloworld, port: 5000}
  rules:
  - matches:
    - path: {type: PathPrefix, value: /hello}
    backendRefs:
    - {name: helloworld, port: 5000}
    timeouts:
      request: 5s
