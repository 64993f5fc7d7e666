# Allow GET from any client and deny all other requests.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: allow-get
spec:
  targetRefs:
  - group: ""
    kind: Service
    name: helloworld
  action: ALLOW
  rules:
  - to:
    - operation:
        methods: ["GET"]
