# Only some Istio releases accept these policies, or releases translate them differently.
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-template-after-segments}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: ["/a/{**}/b/{*}"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-two-segments-templates}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: ["/{**}/b/{**}"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-template-odd-literal}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: ["/a b/{*}"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-template-unicode-literal}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: ["/bücher/{*}"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-template-empty-segment}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: ["/a//{*}"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-trust-domain-condition-two-stars}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: source.trustDomain, values: ["*a*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-trust-domain-condition-slash}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: source.trustDomain, values: ["a/b"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-service-account-and-trust-domain}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {serviceAccounts: [a], trustDomains: [b]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-header-two-brackets}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.headers[a][b]", values: [c]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-header-two-brackets-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[a][b]", values: [c]}], to: [{operation: {ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-header-odd-key}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.headersx[a]", values: [c]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-header-odd-key-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headersx[a]", values: [c]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-header-space}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.headers[ a ]", values: [c]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-claim-odd-key}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.auth.claimsx[a]", values: [c]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-claim-odd-key-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.auth.claims[a]x[b]", values: [c]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-claim-empty-bracket}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.auth.claims[a][]", values: [c]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-claim-empty-first-bracket}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.auth.claims[][a]", values: [c]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-claim-nested-brackets}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.auth.claims[a[b]]", values: [c]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-metadata-two-brackets}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "experimental.envoy.filters.a[b][c]", values: [d]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-metadata-short-filter}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "experimental.envoy.filters.[b]", values: [d]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-key-with-suffix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.auth.claims[a]", values: [c]}]}, {when: [{key: "request.auth.claims[a] [b]", values: [c]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-ip-zone}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {ipBlocks: ["fe80::1%eth0"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-port-plus}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {ports: ["+80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-one-bad-rule-of-two}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.headers[a][b]", values: [c]}]}, {to: [{operation: {ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: lines-service-account-sixteen}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {serviceAccounts: [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p]}}]}]
