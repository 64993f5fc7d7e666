# A TCP chain cannot see these attributes. An ALLOW rule is dropped entirely. DENY and AUDIT rules
# apply without the attribute.
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-http-field-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {to: [{operation: {methods: [GET]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-http-field-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {to: [{operation: {methods: [GET]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-http-field-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {to: [{operation: {methods: [GET]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-http-and-tcp-field-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {to: [{operation: {methods: [GET], ports: ["80"]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-http-and-tcp-field-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {to: [{operation: {methods: [GET], ports: ["80"]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-http-and-tcp-field-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {to: [{operation: {methods: [GET], ports: ["80"]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-not-http-field-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {to: [{operation: {notPaths: [/a], notPorts: ["80"]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-not-http-field-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {to: [{operation: {notPaths: [/a], notPorts: ["80"]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-not-http-field-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {to: [{operation: {notPaths: [/a], notPorts: ["80"]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-token-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {from: [{source: {requestPrincipals: ["*"], namespaces: [a]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-token-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {from: [{source: {requestPrincipals: ["*"], namespaces: [a]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-token-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {from: [{source: {requestPrincipals: ["*"], namespaces: [a]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-not-token-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {from: [{source: {notRequestPrincipals: ["*"]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-not-token-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {from: [{source: {notRequestPrincipals: ["*"]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-not-token-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {from: [{source: {notRequestPrincipals: ["*"]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-header-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {when: [{key: "request.headers[a]", values: [b]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-header-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {when: [{key: "request.headers[a]", values: [b]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-header-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {when: [{key: "request.headers[a]", values: [b]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-claims-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {when: [{key: "request.auth.claims[a]", values: [b]}, {key: source.ip, values: [10.0.0.1]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-claims-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {when: [{key: "request.auth.claims[a]", values: [b]}, {key: source.ip, values: [10.0.0.1]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-claims-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {when: [{key: "request.auth.claims[a]", values: [b]}, {key: source.ip, values: [10.0.0.1]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-audiences-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {when: [{key: request.auth.audiences, notValues: [b]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-audiences-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {when: [{key: request.auth.audiences, notValues: [b]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-audiences-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {when: [{key: request.auth.audiences, notValues: [b]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-presenter-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {when: [{key: request.auth.presenter, values: [b], notValues: [c]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-presenter-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {when: [{key: request.auth.presenter, values: [b], notValues: [c]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-presenter-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {when: [{key: request.auth.presenter, values: [b], notValues: [c]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-principal-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {when: [{key: request.auth.principal, values: [b/c]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-principal-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {when: [{key: request.auth.principal, values: [b/c]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-principal-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {when: [{key: request.auth.principal, values: [b/c]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-sni-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {when: [{key: connection.sni, values: [b]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-sni-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {when: [{key: connection.sni, values: [b]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-sni-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {when: [{key: connection.sni, values: [b]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-metadata-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {when: [{key: "experimental.envoy.filters.a[b]", values: [c]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-metadata-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {when: [{key: "experimental.envoy.filters.a[b]", values: [c]}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-metadata-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {when: [{key: "experimental.envoy.filters.a[b]", values: [c]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-one-of-two-operations-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {to: [{operation: {methods: [GET]}}, {operation: {ports: ["80"]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-one-of-two-operations-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {to: [{operation: {methods: [GET]}}, {operation: {ports: ["80"]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-one-of-two-operations-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {to: [{operation: {methods: [GET]}}, {operation: {ports: ["80"]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-one-of-two-sources-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {from: [{source: {requestPrincipals: ["*"]}}, {source: {namespaces: [a]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-one-of-two-sources-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {from: [{source: {requestPrincipals: ["*"]}}, {source: {namespaces: [a]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-one-of-two-sources-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {from: [{source: {requestPrincipals: ["*"]}}, {source: {namespaces: [a]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-remote-ip-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {from: [{source: {remoteIpBlocks: [10.0.0.1]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-remote-ip-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {from: [{source: {remoteIpBlocks: [10.0.0.1]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-remote-ip-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {from: [{source: {remoteIpBlocks: [10.0.0.1]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-host-allow}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules:
  - {to: [{operation: {hosts: [a.example.com], notHosts: [b.example.com]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-host-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - {to: [{operation: {hosts: [a.example.com], notHosts: [b.example.com]}}]}
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-host-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules:
  - {to: [{operation: {hosts: [a.example.com], notHosts: [b.example.com]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: tcp-two-rules}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - {to: [{operation: {methods: [GET]}}]}
  - {to: [{operation: {ports: ["80"]}}]}
