# The shop of `waypoint demo --traffic`.
apiVersion: v1
kind: Namespace
metadata:
  name: shop
  labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec:
  gatewayClassName: istio-waypoint
  listeners: [{name: mesh, port: 15008, protocol: HBONE}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: gateway, namespace: ingress}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: reports, namespace: analytics}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: curl, namespace: default}
---
apiVersion: v1
kind: Service
metadata: {name: storefront, namespace: shop}
spec: {selector: {app: storefront}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: storefront, namespace: shop}
spec:
  replicas: 2
  template:
    metadata: {labels: {app: storefront, version: v1}}
    spec: {serviceAccountName: storefront, containers: [{name: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: catalog, namespace: shop}
spec: {selector: {app: catalog}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: catalog, namespace: shop}
spec:
  replicas: 2
  template:
    metadata: {labels: {app: catalog, version: v1}}
    spec: {serviceAccountName: catalog, containers: [{name: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec:
  replicas: 2
  template:
    metadata: {labels: {app: cart, version: v1}}
    spec: {serviceAccountName: cart, containers: [{name: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: checkout, namespace: shop}
spec: {selector: {app: checkout}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout, namespace: shop}
spec:
  replicas: 1
  template:
    metadata: {labels: {app: checkout, version: v1}}
    spec: {serviceAccountName: checkout, containers: [{name: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: payments, namespace: shop}
spec: {selector: {app: payments}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: payments, namespace: shop}
spec:
  replicas: 1
  template:
    metadata: {labels: {app: payments, version: v1}}
    spec: {serviceAccountName: payments, containers: [{name: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: payments-canary, namespace: shop}
spec: {selector: {app: payments-canary}, ports: [{name: http, port: 80}]}
---
# The canary has no pods, so 30% of the requests to payments fail.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: payments, namespace: shop}
spec:
  parentRefs: [{group: "", kind: Service, name: payments}]
  rules:
  - backendRefs:
    - {name: payments, port: 80, weight: 70}
    - {name: payments-canary, port: 80, weight: 30}
---
# Only the shop's own workloads may read carts, so reports is denied.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: cart-clients, namespace: shop}
spec:
  targetRefs: [{group: "", kind: Service, name: cart}]
  rules:
  - from:
    - source:
        principals: [cluster.local/ns/shop/sa/storefront, cluster.local/ns/shop/sa/checkout]
