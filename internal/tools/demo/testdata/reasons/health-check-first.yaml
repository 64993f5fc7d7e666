apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: loans, namespace: library}
spec:
  targetRefs: [{kind: Service, group: "", name: loans}]
  rules:
  - to: [{operation: {paths: [/healthz]}}]
  - from: [{source: {namespaces: [library]}}]
    to: [{operation: {methods: [GET], paths: ["/loans/*"]}}]
