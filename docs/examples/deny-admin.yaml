# The demo does not load this policy, so "waypoint conformance" finds it unenforced.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: deny-admin, namespace: default}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  action: DENY
  rules: [{to: [{operation: {paths: [/admin]}}]}]
