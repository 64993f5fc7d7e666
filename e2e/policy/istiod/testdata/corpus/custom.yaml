# CUSTOM policies, which name an external authorizer from the extension providers in
# testdata/mesh.yaml.
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-http-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "http-full"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-http-bare}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "http-bare"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-http-deprecated-headers}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "http-deprecated-headers"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-grpc-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "grpc-full"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-grpc-bare}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "grpc-bare"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-no-such-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "no-such-provider"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-tracing}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "tracing"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-bad-port}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "bad-port"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-bad-service}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "bad-service"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-bad-status}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "bad-status"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-bad-header}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "bad-header"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-bad-path-prefix}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "bad-path-prefix"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-ambiguous-service}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "ambiguous-service"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-qualified-service}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "qualified-service"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-upper-case}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "Upper-Case"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-under-score}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "under_score"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-leading}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "-leading"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-twice-defined}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "twice-defined"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-long-63}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "lllllllllllllllllllllllllllllllllllllllllllllllllllllllllllllll"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-long-64}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: "llllllllllllllllllllllllllllllllllllllllllllllllllllllllllllllll"}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-everything-http-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-everything-grpc-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: grpc-full}
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-everything-no-such-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: no-such-provider}
  rules: [{}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-http-only-http-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{to: [{operation: {paths: [/a]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-http-only-grpc-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: grpc-full}
  rules: [{to: [{operation: {paths: [/a]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-http-only-no-such-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: no-such-provider}
  rules: [{to: [{operation: {paths: [/a]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-several-http-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{to: [{operation: {paths: [/a]}}]}, {to: [{operation: {ports: ["80"]}}]}, {from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-several-grpc-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: grpc-full}
  rules: [{to: [{operation: {paths: [/a]}}]}, {to: [{operation: {ports: ["80"]}}]}, {from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-several-no-such-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: no-such-provider}
  rules: [{to: [{operation: {paths: [/a]}}]}, {to: [{operation: {ports: ["80"]}}]}, {from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-hosts-methods-http-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{to: [{operation: {hosts: [a.example.com], notMethods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-hosts-methods-grpc-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: grpc-full}
  rules: [{to: [{operation: {hosts: [a.example.com], notMethods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-hosts-methods-no-such-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: no-such-provider}
  rules: [{to: [{operation: {hosts: [a.example.com], notMethods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-remote-ip-http-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{from: [{source: {notRemoteIpBlocks: [10.0.0.0/8]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-remote-ip-grpc-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: grpc-full}
  rules: [{from: [{source: {notRemoteIpBlocks: [10.0.0.0/8]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-remote-ip-no-such-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: no-such-provider}
  rules: [{from: [{source: {notRemoteIpBlocks: [10.0.0.0/8]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-when-http-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{when: [{key: "request.headers[x-a]", values: [a]}, {key: destination.port, notValues: ["80"]}, {key: connection.sni, values: [a]}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-when-grpc-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: grpc-full}
  rules: [{when: [{key: "request.headers[x-a]", values: [a]}, {key: destination.port, notValues: ["80"]}, {key: connection.sni, values: [a]}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-when-no-such-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: no-such-provider}
  rules: [{when: [{key: "request.headers[x-a]", values: [a]}, {key: destination.port, notValues: ["80"]}, {key: connection.sni, values: [a]}]}]
