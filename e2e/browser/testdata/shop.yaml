# The mesh in the README's screenshot. The demo generates cart and catalog.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read-only, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}, {kind: Service, group: "", name: catalog}]
  rules:
  - from: [{source: {principals: [cluster.local/ns/web/sa/frontend]}}]
    to: [{operation: {methods: [GET]}}]
---
# No pod matches this selector, so requests to orders fail.
apiVersion: v1
kind: Service
metadata: {name: orders, namespace: shop}
spec:
  selector: {app: orders}
  ports: [{name: http, port: 80}]
