# This covers how rules, sources, operations and conditions combine. List entries are ORed, and the
# fields of one entry are ANDed.
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-empty-rule}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-empty-rule-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-empty-rule-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-rules-empty-list}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: []
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-no-rules}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-no-rules-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-rules-empty-list-audit}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: []
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-action-by-number}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: 1
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-empty-and-other-rule}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - {}
  - to: [{operation: {methods: [GET]}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-two-sources}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - from:
    - source: {principals: [cluster.local/ns/default/sa/sleep]}
    - source: {namespaces: [prod], ipBlocks: [10.0.0.0/8]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-two-operations}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - to:
    - operation: {methods: [GET], paths: [/a, /b*]}
    - operation: {ports: ["8080"], hosts: [example.com]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-same-source-twice}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - from:
    - source: {namespaces: [prod]}
    - source: {namespaces: [prod]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-parts}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - from:
    - source: {principals: [cluster.local/ns/default/sa/sleep], notNamespaces: [dev]}
    - source: {requestPrincipals: ["*"]}
    to:
    - operation: {methods: [GET, HEAD], notPaths: [/admin*]}
    - operation: {ports: ["9090"]}
    when:
    - {key: "request.headers[x-tenant]", values: [a, b]}
    - {key: destination.port, notValues: ["22"]}
    - {key: "request.auth.claims[groups]", values: [editors]}
    - {key: connection.sni, values: ["*.example.com"]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-parts-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - from:
    - source: {principals: [cluster.local/ns/default/sa/sleep], notNamespaces: [dev]}
    - source: {requestPrincipals: ["*"]}
    to:
    - operation: {methods: [GET, HEAD], notPaths: [/admin*]}
    - operation: {ports: ["9090"]}
    when:
    - {key: "request.headers[x-tenant]", values: [a, b]}
    - {key: destination.port, notValues: ["22"]}
    - {key: "request.auth.claims[groups]", values: [editors]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-source-fields}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - from:
    - source:
        principals: [a]
        notPrincipals: [b]
        requestPrincipals: [c/d]
        notRequestPrincipals: [e/f]
        namespaces: [g]
        notNamespaces: [h]
        ipBlocks: [10.0.0.1]
        notIpBlocks: [10.0.0.2]
        remoteIpBlocks: [10.0.0.3]
        notRemoteIpBlocks: [10.0.0.4]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-source-fields-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - from:
    - source:
        principals: [a]
        notPrincipals: [b]
        requestPrincipals: [c/d]
        notRequestPrincipals: [e/f]
        namespaces: [g]
        notNamespaces: [h]
        ipBlocks: [10.0.0.1]
        notIpBlocks: [10.0.0.2]
        remoteIpBlocks: [10.0.0.3]
        notRemoteIpBlocks: [10.0.0.4]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-source-fields-of-1-25}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - from:
    - source:
        serviceAccounts: [a, b/c]
        notServiceAccounts: [d]
        requestPrincipals: [c/d]
        ipBlocks: [10.0.0.1]
        notRemoteIpBlocks: [10.0.0.4]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-source-fields-of-master}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - from:
    - source:
        serviceAccounts: [a, b/c]
        notServiceAccounts: [d]
        trustDomains: [cluster.local]
        notTrustDomains: [dev.*]
        requestPrincipals: [c/d]
        ipBlocks: [10.0.0.1]
        notRemoteIpBlocks: [10.0.0.4]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-operation-fields}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - to:
    - operation:
        hosts: [a.example.com]
        notHosts: [b.example.com]
        ports: ["80"]
        notPorts: ["81"]
        methods: [GET]
        notMethods: [POST]
        paths: [/a]
        notPaths: [/b]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-operation-fields-deny}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - to:
    - operation:
        hosts: [a.example.com]
        notHosts: [b.example.com]
        ports: ["80"]
        notPorts: ["81"]
        methods: [GET]
        notMethods: [POST]
        paths: [/a]
        notPaths: [/b]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-all-conditions}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - when:
    - {key: "request.headers[x-a]", values: [a], notValues: [b]}
    - {key: source.ip, values: [10.0.0.1], notValues: [10.0.0.2]}
    - {key: remote.ip, values: [10.0.0.1], notValues: [10.0.0.2]}
    - {key: source.namespace, values: [a], notValues: [b]}
    - {key: source.principal, values: [a], notValues: [b]}
    - {key: request.auth.principal, values: [a/b], notValues: [c/d]}
    - {key: request.auth.audiences, values: [a], notValues: [b]}
    - {key: request.auth.presenter, values: [a], notValues: [b]}
    - {key: "request.auth.claims[a]", values: [a], notValues: [b]}
    - {key: destination.ip, values: [10.0.0.1], notValues: [10.0.0.2]}
    - {key: destination.port, values: ["80"], notValues: ["81"]}
    - {key: connection.sni, values: [a], notValues: [b]}
    - {key: "experimental.envoy.filters.a.b[c]", values: [a], notValues: ["[b]"]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-same-key-twice}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - when:
    - {key: "request.headers[x-a]", values: [a*]}
    - {key: "request.headers[x-a]", values: ["*b"]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-condition-and-field-on-same-attribute}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - from: [{source: {namespaces: [a], principals: [cluster.local/ns/a/sa/b], requestPrincipals: [i/s]}}]
    to: [{operation: {ports: ["80"]}}]
    when:
    - {key: source.namespace, values: [b]}
    - {key: source.principal, values: [cluster.local/ns/c/sa/d]}
    - {key: request.auth.principal, values: [i/t]}
    - {key: destination.port, values: ["81"]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-twelve-rules}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - to: [{operation: {paths: [/0]}}]
  - to: [{operation: {paths: [/1]}}]
  - to: [{operation: {paths: [/2]}}]
  - to: [{operation: {ports: ["3"]}}]
  - to: [{operation: {paths: [/4]}}]
  - to: [{operation: {paths: [/5]}}]
  - to: [{operation: {paths: [/6]}}]
  - to: [{operation: {ports: ["7"]}}]
  - to: [{operation: {paths: [/8]}}]
  - to: [{operation: {paths: [/9]}}]
  - to: [{operation: {paths: [/10]}}]
  - {}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: structure-conditions-alone-repeat-per-entry}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules:
  - from:
    - source: {namespaces: [a]}
    - source: {namespaces: [b]}
    - source: {ipBlocks: [10.0.0.1]}
    to:
    - operation: {ports: ["1"]}
    - operation: {ports: ["2"]}
    when:
    - {key: remote.ip, notValues: [10.0.0.9]}
    - {key: destination.ip, notValues: [10.0.0.9]}
