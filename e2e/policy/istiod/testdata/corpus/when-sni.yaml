# The server name that the client asked for in TLS.
# Written by TestGeneratedPolicyCorpusIsUpToDate: change its tables, not this file.
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-exact}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", values: ["www.example.com"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-exact-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", notValues: ["www.example.com"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-exact-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", values: ["www.example.com"], notValues: ["www.example.com"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", values: ["www.exa*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-prefix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", notValues: ["www.exa*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-suffix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", values: ["*mple.com"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-suffix-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", notValues: ["*mple.com"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-any}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", values: ["*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-any-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", notValues: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-star-inside}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", values: ["www.exa*mple.com"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-star-inside-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", notValues: ["www.exa*mple.com"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-star-inside-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", values: ["www.exa*mple.com"], notValues: ["www.exa*mple.com"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-star-both-ends}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", values: ["*ww.exa*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-star-both-ends-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", notValues: ["*ww.exa*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-two-stars}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", values: ["**"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-two-stars-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", notValues: ["**"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-upper-case}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", values: ["WWW.EXAMPLE.COM"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-upper-case-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", notValues: ["WWW.EXAMPLE.COM"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-regex-characters}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", values: ["www.example.com.+(a|b)[c]$^?\\d"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-regex-characters-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", notValues: ["www.example.com.+(a|b)[c]$^?\\d"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-regex-characters-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", values: ["www.example.com.+(a|b)[c]$^?\\d"], notValues: ["www.example.com.+(a|b)[c]$^?\\d"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-suffix-regex-characters}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", values: ["*www.example.com.+(a|b)[c]$"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-suffix-regex-characters-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", notValues: ["*www.example.com.+(a|b)[c]$"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-prefix-regex-characters}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", values: ["www.example.com.+(a|b)[c]*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-prefix-regex-characters-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", notValues: ["www.example.com.+(a|b)[c]*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-several}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", values: ["www.example.com", "web.example.org"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-several-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", notValues: ["www.example.com", "web.example.org"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-several-kinds}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", values: ["www.exa*", "*mple.org", "web.example.org", "*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-several-kinds-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", notValues: ["www.exa*", "*mple.org", "web.example.org", "*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-several-kinds-both}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: AUDIT
  rules: [{when: [{key: "connection.sni", values: ["www.exa*", "*mple.org", "web.example.org", "*"], notValues: ["www.exa*", "*mple.org", "web.example.org", "*"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-repeated}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{when: [{key: "connection.sni", values: ["www.example.com", "www.example.com"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: when-sni-repeated-not}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
  rules: [{when: [{key: "connection.sni", notValues: ["www.example.com", "www.example.com"]}]}]
