apiVersion: v1
kind: Service
metadata: {name: loans, namespace: library}
spec: {selector: {app: loans}, ports: [{name: tcp-sql, port: 5432, targetPort: 5432}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: loans, namespace: library}
spec:
  selector: {matchLabels: {app: loans}}
  template: {metadata: {labels: {app: loans, version: v1}}, spec: {containers: [{name: c, image: loans}]}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-writes, namespace: library}
spec:
  targetRefs: [{kind: Service, group: "", name: loans}]
  action: DENY
  rules: [{to: [{operation: {methods: [DELETE]}}]}]
