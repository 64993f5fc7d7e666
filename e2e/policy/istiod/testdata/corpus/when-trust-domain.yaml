# The source's trust domain. Not in 1.27.
# Written by TestGeneratedPolicyCorpusIsUpToDate: change its tables, not this file.
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-exact}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", values: ["cluster.local"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-exact-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", notValues: ["cluster.local"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-exact-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", values: ["cluster.local"], notValues: ["cluster.local"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-alias}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", values: ["old-td"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-alias-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", notValues: ["old-td"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-wild-alias}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", values: ["*-td"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-wild-alias-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", notValues: ["*-td"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-other}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", values: ["elsewhere.example.com"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-other-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", notValues: ["elsewhere.example.com"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", values: ["cluster*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", notValues: ["cluster*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-prefix-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", values: ["cluster*"], notValues: ["cluster*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-suffix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", values: ["*.local"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-suffix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", notValues: ["*.local"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-any}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", values: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-any-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", notValues: ["*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-upper-case}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", values: ["Cluster.Local"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-upper-case-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", notValues: ["Cluster.Local"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-regex-characters}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", values: ["a.b+(c|d)[e]$"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-regex-characters-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", notValues: ["a.b+(c|d)[e]$"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-regex-characters-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", values: ["a.b+(c|d)[e]$"], notValues: ["a.b+(c|d)[e]$"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-suffix-regex-characters}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", values: ["*.b+(c|d)[e]$"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-suffix-regex-characters-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", notValues: ["*.b+(c|d)[e]$"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-several}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", values: ["cluster.local", "elsewhere.example.com"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-several-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", notValues: ["cluster.local", "elsewhere.example.com"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-several-kinds}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", values: ["cluster.local", "old-td", "east-*", "*-west"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-several-kinds-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", notValues: ["cluster.local", "old-td", "east-*", "*-west"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-repeated}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.trustDomain", values: ["cluster.local", "cluster.local"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-repeated-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.trustDomain", notValues: ["cluster.local", "cluster.local"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-trust-domain-repeated-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.trustDomain", values: ["cluster.local", "cluster.local"], notValues: ["cluster.local", "cluster.local"]}]}]
