apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: admin-may-post
spec:
  targetRefs:
  - group: ""
    kind: Service
    name: helloworld
  action: ALLOW
  rules:
  - from:
    - source:
        principals: ["cluster.local/ns/default/sa/admin"]
    to:
    - operation:
        methods: ["POST"]
