# istiod's validation rejects these policies. The expected result is an error that names the policy,
# and no rules.
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-deny-without-rules}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: DENY
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-without-rules}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-without-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  rules: [{}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-empty-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: ""}
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-provider-without-custom}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  provider: {name: http-full}
  rules: [{}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-principals}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{from: [{source: {principals: [a]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-not-principals}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{from: [{source: {notPrincipals: [a]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-namespaces}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{from: [{source: {namespaces: [a]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-not-namespaces}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{from: [{source: {notNamespaces: [a]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-service-accounts}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{from: [{source: {serviceAccounts: [a]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-trust-domains}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{from: [{source: {trustDomains: [a]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-request-principals}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{from: [{source: {requestPrincipals: [a/b]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-when-namespace}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{when: [{key: source.namespace, values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-when-principal}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{when: [{key: source.principal, values: [a]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-when-service-account}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{when: [{key: source.serviceAccount, values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-custom-when-token}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{when: [{key: request.auth.audiences, values: [a]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-from-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-source-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-source-empty-lists}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {principals: []}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-to-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-operation-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-principal-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {principals: [""]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-not-principal-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {notPrincipals: [a, ""]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-request-principal-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {requestPrincipals: [""]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-namespace-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {namespaces: [""]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-host-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {hosts: [""]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-method-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {notMethods: [""]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-path-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: [/a, ""]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-port-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {ports: [""]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-port-word}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {ports: [http]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-port-too-high}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {ports: ["65536"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-port-negative}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {notPorts: ["-1"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-port-wildcard}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {ports: ["*"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-port-range}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {ports: ["80-90"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-ip-word}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {ipBlocks: [localhost]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-ip-wildcard}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {ipBlocks: ["10.*"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-ip-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {ipBlocks: [""]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-ip-prefix-too-long}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {notIpBlocks: [10.0.0.0/33]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-ip-short}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {remoteIpBlocks: [10.0.0/8]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-ip-mask}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {notRemoteIpBlocks: [10.0.0.0/255.0.0.0]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-ip-leading-zero}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {ipBlocks: [010.0.0.1]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-service-account-wildcard}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {serviceAccounts: ["*"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-service-account-two-slashes}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {serviceAccounts: [a/b/c]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-service-account-no-namespace}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {serviceAccounts: [/c]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-service-account-no-name}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {notServiceAccounts: [a/]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-service-account-and-namespace}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {serviceAccounts: [a], namespaces: [b]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-service-account-and-principal}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {serviceAccounts: [a], notPrincipals: [b]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-service-account-seventeen}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {serviceAccounts: [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-trust-domain-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {trustDomains: [""]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-trust-domain-slash}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {trustDomains: [a/b]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-trust-domain-two-stars}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {trustDomains: ["*a*"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-trust-domain-star-inside}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {notTrustDomains: ["a*b"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-path-template-name}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: ["/a/{id}"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-path-template-partial}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: ["/a/x{*}"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-path-template-and-star}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {paths: ["/{*}/a*"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-path-brace}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{to: [{operation: {notPaths: ["/a{"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-no-key}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-no-values}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: source.ip}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-unknown-key}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: request.method, values: [GET]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-unknown-key-of-destination}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: destination.name, values: [a]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-destination-namespace}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: destination.namespace, values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-destination-user}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: destination.user, values: [a]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-destination-labels}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "destination.labels[a]", values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-key-in-capitals}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: Source.IP, values: [10.0.0.1]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-header-no-name}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: request.headers, values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-header-empty-name}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.headers[]", values: [a]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-claim-no-name}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: request.auth.claims, values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-claim-open}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.auth.claims[a", values: [a]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-experimental-no-name}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: experimental.envoy.filters.a, values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-empty-value}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: "request.headers[a]", values: [""]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-empty-not-value}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: source.namespace, notValues: [""]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-port-word}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: destination.port, values: [http]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-port-too-high}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: destination.port, notValues: ["70000"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-ip-word}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: source.ip, values: [localhost]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-remote-ip-word}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: remote.ip, values: [localhost]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-destination-ip-word}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: destination.ip, notValues: [localhost]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-service-account-wildcard}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: source.serviceAccount, values: ["*"]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-when-trust-domain-star-inside}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{when: [{key: source.trustDomain, values: ["a*b"]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-action-unknown}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: REFUSE
  rules: [{}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-field-unknown}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rule: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-source-field-unknown}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  rules: [{from: [{source: {principal: [a]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-selector-and-target}
spec:
  selector: {matchLabels: {a: b}}
  targetRefs: [{kind: Service, name: reviews}]
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-target-and-targets}
spec:
  targetRef: {kind: Service, name: reviews}
  targetRefs: [{kind: Service, name: reviews}]
  rules: [{}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-target-no-name}
spec:
  targetRefs: [{kind: Service}]
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-target-no-kind}
spec:
  targetRefs: [{name: reviews}]
  rules: [{}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-target-unknown-kind}
spec:
  targetRefs: [{group: apps, kind: Deployment, name: reviews}]
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: invalid-selector-wildcard}
spec:
  selector: {matchLabels: {app: "*"}}
  rules: [{}]
