# The source's identity.
# Written by TestGeneratedPolicyCorpusIsUpToDate: change its tables, not this file.
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-exact}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-exact-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-exact-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep"], notValues: ["cluster.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-prefix-of-account}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sl*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-prefix-of-account-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/sa/sl*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-suffix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", values: ["*/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-suffix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", notValues: ["*/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-suffix-of-account}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["*eep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-suffix-of-account-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["*eep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-suffix-of-account-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["*eep"], notValues: ["*eep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-any}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-any-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-any-trust-domain}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["*/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-any-trust-domain-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", notValues: ["*/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-star-inside}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/*/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-star-inside-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/*/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-star-in-trust-domain}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["*.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-star-in-trust-domain-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["*.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-star-in-trust-domain-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["*.local/ns/default/sa/sleep"], notValues: ["*.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-star-ends-trust-domain}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["cluster*/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-star-ends-trust-domain-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["cluster*/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-both-ends}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["*/ns/default/*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-both-ends-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", notValues: ["*/ns/default/*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-two-stars}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", values: ["**"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-two-stars-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", notValues: ["**"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-old-trust-domain}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["old-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-old-trust-domain-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["old-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-old-trust-domain-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["old-td/ns/default/sa/sleep"], notValues: ["old-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-old-trust-domain-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["old-td/ns/default/sa/*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-old-trust-domain-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["old-td/ns/default/sa/*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-old-trust-domain-short-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["old-td/ns/default/*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-old-trust-domain-short-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", notValues: ["old-td/ns/default/*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-other-trust-domain}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", values: ["elsewhere.example.com/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-other-trust-domain-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", notValues: ["elsewhere.example.com/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-wild-alias}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["some-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-wild-alias-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["some-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-wild-alias-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["some-td/ns/default/sa/sleep"], notValues: ["some-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-wild-alias-as-written}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["*-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-wild-alias-as-written-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["*-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-no-identity}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-no-identity-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", notValues: ["sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-four-parts}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-four-parts-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-six-parts}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep/extra"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-six-parts-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/sa/sleep/extra"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-six-parts-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep/extra"], notValues: ["cluster.local/ns/default/sa/sleep/extra"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-with-scheme}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["spiffe://cluster.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-with-scheme-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["spiffe://cluster.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-upper-case}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["Cluster.Local/ns/Default/sa/Sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-upper-case-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", notValues: ["Cluster.Local/ns/Default/sa/Sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-regex-characters}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/a.b/sa/c+d(e|f)[g]$"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-regex-characters-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/a.b/sa/c+d(e|f)[g]$"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-suffix-regex-characters}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["*/sa/c.d+(e|f)[g]$\\d"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-suffix-regex-characters-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["*/sa/c.d+(e|f)[g]$\\d"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-suffix-regex-characters-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["*/sa/c.d+(e|f)[g]$\\d"], notValues: ["*/sa/c.d+(e|f)[g]$\\d"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-empty-parts}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["cluster.local//ns//sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-empty-parts-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local//ns//sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-several}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/curl"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-several-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/curl"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-several-kinds}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/*", "*/sa/curl", "*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-several-kinds-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/*", "*/sa/curl", "*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-repeated}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-repeated-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-repeated-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/sleep"], notValues: ["cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-aliases-twice}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "source.principal", values: ["cluster.local/ns/default/sa/sleep", "old-td/ns/default/sa/sleep"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-principal-aliases-twice-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "source.principal", notValues: ["cluster.local/ns/default/sa/sleep", "old-td/ns/default/sa/sleep"]}]}]
