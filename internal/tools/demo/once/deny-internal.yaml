apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: deny-internal
spec:
  targetRefs:
  - group: gateway.networking.k8s.io
    kind: Gateway
    name: waypoint
  action: DENY
  rules:
  - to:
    - operation:
        paths: ["/internal/*"]
    from:
    - source:
        notServiceAccounts: ["admin"]
