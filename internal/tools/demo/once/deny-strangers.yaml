# The demo's pods have IPs in 10.244.0.0/16. If the waypoint saw the loopback address instead, this would deny every client.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: deny-strangers
spec:
  targetRefs:
  - group: ""
    kind: Service
    name: helloworld
  action: DENY
  rules:
  - from:
    - source:
        notIpBlocks: ["10.244.0.0/16"]
