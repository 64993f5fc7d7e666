# Names of header fields in all spellings, pseudo-headers included.
# Written by TestGeneratedPolicyCorpusIsUpToDate: change its tables, not this file.
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-0-exact}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[User-Agent]", values: ["one"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-0-exact-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[User-Agent]", notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-0-exact-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[User-Agent]", values: ["one"], notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-0-any}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[User-Agent]", values: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-0-any-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[User-Agent]", notValues: ["*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-0-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[User-Agent]", values: ["o*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-0-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[User-Agent]", notValues: ["o*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-1-exact}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[:path]", values: ["one"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-1-exact-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[:path]", notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-1-exact-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[:path]", values: ["one"], notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-1-any}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[:path]", values: ["*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-1-any-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[:path]", notValues: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-1-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[:path]", values: ["o*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-1-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[:path]", notValues: ["o*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-2-exact}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[:authority]", values: ["one"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-2-exact-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[:authority]", notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-2-exact-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[:authority]", values: ["one"], notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-2-any}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[:authority]", values: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-2-any-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[:authority]", notValues: ["*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-2-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[:authority]", values: ["o*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-2-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[:authority]", notValues: ["o*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-3-exact}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[a.b_c~d]", values: ["one"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-3-exact-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[a.b_c~d]", notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-3-exact-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[a.b_c~d]", values: ["one"], notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-3-any}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[a.b_c~d]", values: ["*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-3-any-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[a.b_c~d]", notValues: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-3-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[a.b_c~d]", values: ["o*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-3-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[a.b_c~d]", notValues: ["o*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-4-exact}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[Cookie]", values: ["one"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-4-exact-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[Cookie]", notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-4-exact-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[Cookie]", values: ["one"], notValues: ["one"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-4-any}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[Cookie]", values: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-4-any-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "request.headers[Cookie]", notValues: ["*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-4-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "request.headers[Cookie]", values: ["o*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-header-names-4-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "request.headers[Cookie]", notValues: ["o*"]}]}]
