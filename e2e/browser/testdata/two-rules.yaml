# A policy with two rules, one of which compares a secret.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: loans, namespace: library}
spec:
  targetRefs: [{kind: Service, group: "", name: loans}]
  rules:
  - to: [{operation: {paths: [/healthz]}}]
    when: [{key: "request.headers[x-api-key]", values: [MARKER-key]}]
  - from: [{source: {namespaces: [library]}}]
    to: [{operation: {methods: [GET], paths: ["/loans/*", "/reset?token=MARKER-query"]}}]
