# A namespace in which every policy works, for TestConformanceOfCorrectNamespace. $JWKS_URI is the
# address of a key server.
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: login}
spec:
  targetRefs: [{group: "", kind: Service, name: echo-v1}]
  jwtRules:
  - {issuer: https://login.example, audiences: [shop, cart], jwksUri: $JWKS_URI, forwardOriginalToken: true}
  - issuer: https://login.example
    jwks: '{"keys":[{"kty":"EC","crv":"P-256","alg":"ES256","x":"AHxkOQI1QebSqsGFj_41sIZ_hdCHQQeMMRbi1gWi_NQ","y":"fU9CPy8HF0aOcYi7I8pCFhsbk3kCBRWNcsOqnnF1BSg"}]}'
    fromHeaders: [{name: x-token, prefix: "Token "}]
    fromCookies: [session]
    outputPayloadToHeader: x-payload
    outputClaimToHeaders: [{header: x-role, claim: role}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: users}
spec:
  targetRefs: [{group: "", kind: Service, name: echo-v1}]
  rules:
  - {from: [{source: {requestPrincipals: ["*"]}}], to: [{operation: {paths: ["/api/*"]}}]}
  - from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: ask-grpc}
spec:
  targetRefs: [{group: "", kind: Service, name: echo-v1}]
  action: CUSTOM
  provider: {name: grpc}
  rules: [{to: [{operation: {ports: ["80", "90"]}}]}]
---
apiVersion: v1
kind: Service
metadata: {name: admin}
spec: {clusterIP: 10.96.1.1, ports: [{name: http, port: 80}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: ask-http}
spec:
  targetRefs: [{group: "", kind: Service, name: admin}]
  action: CUSTOM
  provider: {name: http}
  rules: [{to: [{operation: {paths: ["/private/*"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: trial, annotations: {istio.io/dry-run: "true"}}
spec:
  targetRefs: [{group: "", kind: Service, name: admin}]
  action: DENY
  rules: [{to: [{operation: {methods: [PUT]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: only-waypoint}
spec:
  selector: {matchLabels: {app: echo, version: v1}}
  rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/waypoint]}}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: second}
spec:
  gatewayClassName: istio-waypoint
  listeners: [{name: mesh, port: 15008, protocol: HBONE}]
status:
  addresses: [{type: IPAddress, value: 10.96.1.9}]
---
apiVersion: v1
kind: Service
metadata: {name: billing, labels: {istio.io/use-waypoint: second}}
spec: {clusterIP: 10.96.1.2, ports: [{name: http, port: 80}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: billing}
spec:
  targetRefs: [{group: "", kind: Service, name: billing}]
---
apiVersion: v1
kind: Service
metadata: {name: authz, labels: {istio.io/use-waypoint: none}}
spec: {clusterIP: 10.96.1.3, ports: [{name: http, port: 8000}, {name: grpc, port: 9000}]}
