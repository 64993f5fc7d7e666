# A waypoint uses only targetRefs: its Gateway, its GatewayClass, and the filter chain's Service or
# ServiceEntry. Policies with a selector or without a target are for other proxies.
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service-no-group}
spec:
  targetRefs: [{kind: Service, name: reviews}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service-core-group}
spec:
  targetRefs: [{group: core, kind: Service, name: reviews}]
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service-other-name}
spec:
  targetRefs: [{kind: Service, name: ratings}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: other, name: targets-service-other-namespace}
spec:
  targetRefs: [{kind: Service, name: reviews}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: istio-system, name: targets-service-root-namespace}
spec:
  targetRefs: [{kind: Service, name: reviews}]
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service-named-like-entry}
spec:
  targetRefs: [{kind: Service, name: external}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-service-legacy}
spec:
  targetRef: {kind: Service, name: reviews}
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-entry}
spec:
  targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: external}]
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: other, name: targets-entry-other-namespace}
spec:
  targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: external}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-entry-named-like-service}
spec:
  targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: reviews}]
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-gateway}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-gateway-other-name}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: elsewhere}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: other, name: targets-gateway-other-namespace}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: istio-system, name: targets-gateway-root-namespace}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-gateway-legacy}
spec:
  targetRef: {group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: istio-system, name: targets-class}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-class-not-in-root-namespace}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: mesh-root, name: targets-class-in-other-root-namespace}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: istio-system, name: targets-class-of-ingress}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: istio-system, name: targets-class-legacy}
spec:
  targetRef: {group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-several-first}
spec:
  targetRefs: [{kind: Service, name: reviews}, {kind: Service, name: ratings}]
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-several-last}
spec:
  targetRefs: [{kind: Service, name: elsewhere}, {group: networking.istio.io, kind: ServiceEntry, name: elsewhere}, {group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-several-same}
spec:
  targetRefs: [{kind: Service, name: reviews}, {kind: Service, name: reviews}, {group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-nothing}
spec:
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: istio-system, name: targets-nothing-root-namespace}
spec:
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: other, name: targets-nothing-other-namespace}
spec:
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-selector}
spec:
  selector: {matchLabels: {app: reviews}}
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-selector-of-waypoint}
spec:
  selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: waypoint}}
  action: DENY
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {namespace: default, name: targets-selector-empty}
spec:
  selector: {}
  action: AUDIT
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
---
apiVersion: security.istio.io/v1beta1
kind: AuthorizationPolicy
metadata: {namespace: istio-system, name: targets-selector-root-namespace}
spec:
  selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: waypoint}}
  action: ALLOW
  rules: [{to: [{operation: {ports: ["80"], methods: [GET]}}]}]
