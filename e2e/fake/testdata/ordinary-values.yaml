# Values that look like credentials by their name or place. See TestProxyStatusMatches.
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: all, namespace: istio-system}
spec:
  tracing: [{providers: [{name: spans}], randomSamplingPercentage: 1}]
  accessLogging: [{providers: [{name: log}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: login}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  action: CUSTOM
  provider: {name: oauth2-proxy}
  rules: [{to: [{operation: {paths: ["/account*"]}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: echo}
spec:
  hosts: [echo.default.svc.cluster.local]
  http:
  - match:
    - headers: {cookie: {regex: "^(.*?;)?(user=jason)(;.*)?$"}}
    - headers: {cookie: {exact: canary=true}}
    - headers: {x-shard-key: {prefix: eu-}, authorization: {prefix: "Bearer "}}
    - queryParams: {tenant_key: {exact: acme}}
    headers:
      request: {set: {x-routing-key: canary}}
      response: {add: {set-cookie: "version=v2; Path=/; Max-Age=3600; HttpOnly"}}
    route: [{destination: {host: echo.default.svc.cluster.local}}]
  - match: [{uri: {prefix: /list}}]
    redirect: {uri: "/items?sortKey=name"}
  - match: [{uri: {prefix: /lake}}]
    rewrite: {uriRegexRewrite: {match: "/lake/(.*)", rewrite: '/data/region_key=eu?token=\1'}}
    route: [{destination: {host: echo.default.svc.cluster.local}}]
  - route: [{destination: {host: echo.default.svc.cluster.local}}]
