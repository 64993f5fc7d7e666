# CUSTOM policies that istiod's validation rejects, and their translation if validation is bypassed.
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-empty-rules-list-http-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: []
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-empty-rules-list-grpc-full}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: grpc-full}
  rules: []
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-empty-rules-list-no-such-provider}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: no-such-provider}
  rules: []
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-dry-run-http-full, annotations: {istio.io/dry-run: "true"}}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: http-full}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-dry-run-grpc-full, annotations: {istio.io/dry-run: "true"}}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: grpc-full}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: custom-dry-run-no-such-provider, annotations: {istio.io/dry-run: "true"}}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: CUSTOM
  provider: {name: no-such-provider}
  rules: [{to: [{operation: {paths: [/admin*], ports: ["80"]}}]}]
