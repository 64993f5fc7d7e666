# The mesh around the waypoint in the fault tests. istiod generates mesh.json from it:
# `go test ./fake -run TestFaultTestXDSConfigIsUpToDate -update`. Without -update, that test checks that
# istiod's output has not changed.
#
# There is one Service for each point where the waypoint waits. Pods are in 10.62.0.0/24 here, and
# on loopback addresses in the tests.
apiVersion: v1
kind: Namespace
metadata:
  name: default
  labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}
---
apiVersion: v1
kind: Namespace
metadata: {name: istio-system}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: istio-waypoint}
spec: {controllerName: istio.io/mesh-controller}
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
  ports: [{name: mesh, port: 15008, appProtocol: hbone}]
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
# The neighboring Service, which never has a fault.
apiVersion: v1
kind: Service
metadata: {name: neighbour}
spec:
  clusterIP: 10.96.62.1
  selector: {app: neighbour}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: neighbour
  labels: {app: neighbour}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.1}
---
# Failing pods in the mesh, and outside it, where there is no HBONE between the waypoint and the
# application.
apiVersion: v1
kind: Service
metadata: {name: pod}
spec:
  clusterIP: 10.96.62.2
  selector: {app: pod}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: pod
  labels: {app: pod}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.2}
---
apiVersion: v1
kind: Service
metadata: {name: bare}
spec:
  clusterIP: 10.96.62.3
  selector: {app: bare}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: bare
  labels: {app: bare}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.3}
---
apiVersion: v1
kind: Service
metadata: {name: session}
spec:
  clusterIP: 10.96.62.4
  selector: {app: session}
  ports: [{name: tcp, port: 90}]
---
apiVersion: v1
kind: Pod
metadata:
  name: session
  labels: {app: session}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.4}
---
# A Service with a two-second response timeout.
apiVersion: v1
kind: Service
metadata: {name: limited}
spec:
  clusterIP: 10.96.62.5
  selector: {app: limited}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: limited
  labels: {app: limited}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.5}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: limited}
spec:
  parentRefs: [{group: "", kind: Service, name: limited, port: 80}]
  rules:
  - timeouts: {request: 2s}
    backendRefs: [{name: limited, port: 80}]
---
# gRPC and HTTP authorization services, and the Services that use them.
apiVersion: v1
kind: Service
metadata: {name: asks-grpc}
spec:
  clusterIP: 10.96.62.6
  selector: {app: asks-grpc}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: asks-grpc
  labels: {app: asks-grpc}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.6}
---
apiVersion: v1
kind: Service
metadata: {name: asks-http}
spec:
  clusterIP: 10.96.62.7
  selector: {app: asks-http}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: asks-http
  labels: {app: asks-http}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.7}
---
apiVersion: v1
kind: Service
metadata: {name: authz-grpc, labels: {istio.io/use-waypoint: none}}
spec:
  clusterIP: 10.96.62.8
  selector: {app: authz-grpc}
  ports: [{name: grpc, port: 9000}]
---
apiVersion: v1
kind: Pod
metadata:
  name: authz-grpc
  labels: {app: authz-grpc}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.8}
---
apiVersion: v1
kind: Service
metadata: {name: authz-http, labels: {istio.io/use-waypoint: none}}
spec:
  clusterIP: 10.96.62.9
  selector: {app: authz-http}
  ports: [{name: http, port: 8000}]
---
apiVersion: v1
kind: Pod
metadata:
  name: authz-http
  labels: {app: authz-http}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.9}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: asks-grpc}
spec:
  targetRefs: [{kind: Service, group: "", name: asks-grpc}]
  action: CUSTOM
  provider: {name: authz-grpc}
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: asks-http}
spec:
  targetRefs: [{kind: Service, group: "", name: asks-http}]
  action: CUSTOM
  provider: {name: authz-http}
  rules: [{}]
---
# A Service whose clients send tokens, and the keys for those tokens.
apiVersion: v1
kind: Service
metadata: {name: tokens}
spec:
  clusterIP: 10.96.62.10
  selector: {app: tokens}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: tokens
  labels: {app: tokens}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.10}
---
apiVersion: v1
kind: Service
metadata: {name: keys, labels: {istio.io/use-waypoint: none}}
spec:
  clusterIP: 10.96.62.11
  selector: {app: keys}
  ports: [{name: http, port: 8000}]
---
apiVersion: v1
kind: Pod
metadata:
  name: keys
  labels: {app: keys}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.11}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: tokens}
spec:
  targetRefs: [{kind: Service, group: "", name: tokens}]
  jwtRules: [{issuer: issuer@example, jwksUri: "http://keys.default.svc.cluster.local:8000/jwks"}]
---
# Span collectors, an access log service, and the Services that report to them.
apiVersion: v1
kind: Service
metadata: {name: traced-zipkin}
spec:
  clusterIP: 10.96.62.12
  selector: {app: traced-zipkin}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: traced-zipkin
  labels: {app: traced-zipkin}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.12}
---
apiVersion: v1
kind: Service
metadata: {name: traced-otlp}
spec:
  clusterIP: 10.96.62.13
  selector: {app: traced-otlp}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: traced-otlp
  labels: {app: traced-otlp}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.13}
---
apiVersion: v1
kind: Service
metadata: {name: logged}
spec:
  clusterIP: 10.96.62.14
  selector: {app: logged}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: logged
  labels: {app: logged}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.14}
---
apiVersion: v1
kind: Service
metadata: {name: zipkin, labels: {istio.io/use-waypoint: none}}
spec:
  clusterIP: 10.96.62.15
  selector: {app: zipkin}
  ports: [{name: http, port: 9411}]
---
apiVersion: v1
kind: Pod
metadata:
  name: zipkin
  labels: {app: zipkin}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.15}
---
apiVersion: v1
kind: Service
metadata: {name: otlp, labels: {istio.io/use-waypoint: none}}
spec:
  clusterIP: 10.96.62.16
  selector: {app: otlp}
  ports: [{name: grpc, port: 4317}]
---
apiVersion: v1
kind: Pod
metadata:
  name: otlp
  labels: {app: otlp}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.16}
---
apiVersion: v1
kind: Service
metadata: {name: log-service, labels: {istio.io/use-waypoint: none}}
spec:
  clusterIP: 10.96.62.17
  selector: {app: log-service}
  ports: [{name: grpc, port: 9000}]
---
apiVersion: v1
kind: Pod
metadata:
  name: log-service
  labels: {app: log-service}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.17}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: traced-zipkin}
spec:
  targetRefs: [{kind: Service, group: "", name: traced-zipkin}]
  tracing: [{providers: [{name: zipkin}], randomSamplingPercentage: 100}]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: traced-otlp}
spec:
  targetRefs: [{kind: Service, group: "", name: traced-otlp}]
  tracing: [{providers: [{name: otlp}], randomSamplingPercentage: 100}]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: logged}
spec:
  targetRefs: [{kind: Service, group: "", name: logged}]
  accessLogging: [{providers: [{name: log-service}]}]
---
# Services that write access logs to files. One file cannot be written, and the other is never read.
apiVersion: v1
kind: Service
metadata: {name: log-full}
spec:
  clusterIP: 10.96.62.18
  selector: {app: log-full}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: log-full
  labels: {app: log-full}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.18}
---
apiVersion: v1
kind: Service
metadata: {name: log-unread}
spec:
  clusterIP: 10.96.62.19
  selector: {app: log-unread}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: log-unread
  labels: {app: log-unread}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.19}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: log-full}
spec:
  targetRefs: [{kind: Service, group: "", name: log-full}]
  accessLogging: [{providers: [{name: log-full}]}]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: log-unread}
spec:
  targetRefs: [{kind: Service, group: "", name: log-unread}]
  accessLogging: [{providers: [{name: log-unread}]}]
---
# Services with long responses, inside and outside the mesh.
apiVersion: v1
kind: Service
metadata: {name: long}
spec:
  clusterIP: 10.96.62.20
  selector: {app: long}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: long
  labels: {app: long}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.20}
---
apiVersion: v1
kind: Service
metadata: {name: asked}
spec:
  clusterIP: 10.96.62.23
  selector: {app: asked}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: asked
  labels: {app: asked}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.23}
---
apiVersion: v1
kind: Service
metadata: {name: long-bare}
spec:
  clusterIP: 10.96.62.21
  selector: {app: long-bare}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: long-bare
  labels: {app: long-bare}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.21}
---
apiVersion: v1
kind: Service
metadata: {name: asked-bare}
spec:
  clusterIP: 10.96.62.22
  selector: {app: asked-bare}
  ports: [{name: http, port: 80}]
---
apiVersion: v1
kind: Pod
metadata:
  name: asked-bare
  labels: {app: asked-bare}
spec: {serviceAccountName: default}
status: {podIP: 10.62.0.22}
