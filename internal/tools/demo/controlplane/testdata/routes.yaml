# Two Services, routes of every supported kind, and policies with three different actions.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec:
  gatewayClassName: istio-waypoint
  listeners: [{name: mesh, port: 15008, protocol: HBONE}]
---
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/use-waypoint: waypoint}}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec:
  selector: {app: cart}
  ports:
  - {name: http, port: 80, targetPort: web}
  - {name: db, port: 3306}
---
apiVersion: v1
kind: Service
metadata: {name: cart-v2, namespace: shop}
spec:
  selector: {app: cart, version: v2}
  ports: [{name: h2, port: 80, appProtocol: kubernetes.io/h2c, targetPort: 8081}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart, version: v1}}
    spec:
      serviceAccountName: cart
      containers: [{name: cart, image: cart, ports: [{name: web, containerPort: 8080}]}]
---
apiVersion: v1
kind: Pod
metadata: {name: cart-v2, namespace: shop, labels: {app: cart, version: v2}}
spec:
  serviceAccountName: cart
  containers: [{name: cart, ports: [{name: web, containerPort: 8081}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: cart, namespace: shop}
spec:
  parentRefs: [{group: "", kind: Service, name: cart, port: 80}]
  rules:
  - matches: [{path: {type: PathPrefix, value: /}}]
    backendRefs:
    - {name: cart, port: 80, weight: 90}
    - {name: cart-v2, port: 80, weight: 10}
    - {name: cart-v2, port: 80, weight: 0}
    filters:
    - type: RequestHeaderModifier
      requestHeaderModifier: {set: [{name: x-set, value: "100%%"}], add: [{name: x-add, value: a}], remove: [x-remove]}
    - type: ResponseHeaderModifier
      responseHeaderModifier: {set: [{name: x-answer, value: b}]}
  - matches:
    - path: {type: Exact, value: /exact}
      method: GET
    - path: {type: RegularExpression, value: "/re/[0-9]+"}
      headers: [{name: X-A, value: a}, {name: X-B, type: RegularExpression, value: "b.*"}]
      queryParams: [{name: q, value: "1"}]
    backendRefs: [{name: cart-v2, port: 80}]
    timeouts: {request: 3s}
  - matches: [{path: {value: /strip/}}]
    filters:
    - type: URLRewrite
      urlRewrite: {hostname: new.example, path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}
    backendRefs: [{name: cart, port: 80}]
  - matches: [{path: {value: /move}}]
    filters:
    - type: URLRewrite
      urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /moved/}}
    backendRefs: [{name: cart, port: 80}]
  - matches: [{path: {value: /full}}]
    filters:
    - type: URLRewrite
      urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /one}}
    backendRefs: [{name: cart, port: 80}]
  - matches: [{path: {value: /redirect}}]
    filters:
    - type: RequestRedirect
      requestRedirect: {scheme: https, hostname: other.example, port: 8443, statusCode: 307, path: {type: ReplacePrefixMatch, replacePrefixMatch: /to}}
  - matches: [{path: {value: /gone}}]
    backendRefs: [{name: nowhere, port: 80}]
  - name: with-a-name
    matches: [{path: {value: /none}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: deny, namespace: shop}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  action: DENY
  rules: [{from: [{source: {namespaces: [evil]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow, namespace: shop}
spec:
  targetRefs: [{group: "", kind: Service, name: cart}]
  rules: [{to: [{operation: {paths: ["/cart/*"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: try, namespace: shop, annotations: {istio.io/dry-run: "true"}}
spec:
  targetRefs: [{group: "", kind: Service, name: cart}]
  action: DENY
  rules: [{to: [{operation: {methods: [DELETE]}}]}]
