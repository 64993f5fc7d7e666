apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: sso, namespace: library}
spec:
  targetRefs: [{kind: Service, group: "", name: loans}]
  jwtRules: [{issuer: "https://sso.example", jwksUri: "https://sso.example/certs"}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: loans, namespace: library}
spec:
  targetRefs: [{kind: Service, group: "", name: loans}]
  rules:
  - to: [{operation: {paths: [/healthz]}}]
  - from: [{source: {requestPrincipals: ["*"]}}]
    to: [{operation: {paths: ["/loans/*"]}}]
