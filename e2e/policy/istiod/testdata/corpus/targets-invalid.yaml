# istiod's validation rejects these attachments. The test also checks what they select if validation
# is bypassed.
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service-wrong-group}
spec:
  targetRefs: [{group: networking.istio.io, kind: Service, name: reviews}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service-with-namespace}
spec:
  targetRefs: [{kind: Service, name: reviews, namespace: default}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service-with-other-namespace}
spec:
  targetRefs: [{kind: Service, name: reviews, namespace: other}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-entry-no-group}
spec:
  targetRefs: [{kind: ServiceEntry, name: external}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-gateway-no-group}
spec:
  targetRefs: [{kind: Gateway, name: waypoint}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-gateway-of-istio}
spec:
  targetRefs: [{group: networking.istio.io, kind: Gateway, name: waypoint}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
