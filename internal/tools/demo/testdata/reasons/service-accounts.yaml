apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: a, namespace: library}
spec:
  targetRefs: [{kind: Service, group: "", name: loans}]
  rules: [{from: [{source: {serviceAccounts: [library/desk]}}]}]
