apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: backup, namespace: library}
spec:
  targetRefs: [{kind: Service, group: "", name: loans}]
  rules:
  - from: [{source: {principals: [cluster.local/ns/ops/sa/backup]}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: desk, namespace: library}
spec:
  targetRefs: [{kind: Service, group: "", name: loans}]
  rules:
  - from: [{source: {principals: [cluster.local/ns/library/sa/desk]}}]
    to: [{operation: {methods: [GET], paths: ["/loans/*"]}}]
