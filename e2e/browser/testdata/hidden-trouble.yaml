# A Lua script that crashes, a rate limit with a typo, a weighted route and a Service without pods.
apiVersion: v1
kind: Service
metadata: {name: guarded}
spec: {selector: {app: guarded}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: guarded}
spec:
  replicas: 1
  selector: {matchLabels: {app: guarded}}
  template:
    metadata: {labels: {app: guarded}}
    spec: {containers: [{name: app, image: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: limited}
spec: {selector: {app: limited}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: limited}
spec:
  replicas: 1
  selector: {matchLabels: {app: limited}}
  template:
    metadata: {labels: {app: limited}}
    spec: {containers: [{name: app, image: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: split}
spec: {selector: {app: split}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: split}
spec:
  replicas: 1
  selector: {matchLabels: {app: split}}
  template:
    metadata: {labels: {app: split}}
    spec: {containers: [{name: app, image: app}]}
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec: {selector: {app: empty}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: empty}
spec:
  replicas: 0
  selector: {matchLabels: {app: empty}}
  template:
    metadata: {labels: {app: empty}}
    spec: {containers: [{name: app, image: app}]}
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: guard}
spec:
  targetRefs: [{kind: Service, group: "", name: guarded}]
  lua:
    # A script fails open only if it cannot reject a request.
    inlineCode: |
      function envoy_on_request(h)
        h:headers():replace("x-key", h:headers():get("x-key"):lower())
      end
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: limit}
spec:
  targetRefs: [{kind: Service, group: "", name: limited}]
  url: oci://gowaypoint.invalid/ratelimit
  failStrategy: FAIL_OPEN
  pluginConfig: {limits: [{rate: 1/m, brust: 1}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: split}
spec:
  parentRefs: [{group: "", kind: Service, name: split, port: 80}]
  rules:
  - matches: [{path: {value: /items}, headers: [{name: x-user, value: ann}]}]
    backendRefs: [{name: guarded, port: 80, weight: 9}, {name: limited, port: 80, weight: 1}]
  - backendRefs: [{name: split, port: 80}]
