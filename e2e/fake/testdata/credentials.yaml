# Each SECRET-name is a different secret. See TestNoOutputHasCredentials.
apiVersion: v1
kind: Service
metadata: {name: helper, labels: {istio.io/use-waypoint: none}}
spec:
  clusterIP: 10.96.0.20
  selector: {app: helper}
  ports: [{name: http, port: 9000}, {name: http-closed, port: 9001}]
---
apiVersion: v1
kind: Pod
metadata: {name: helper, labels: {app: helper}, annotations: {ambient.istio.io/redirection: enabled}}
spec:
  containers: [{name: app, image: helper, ports: [{containerPort: 9000}]}]
status: {podIP: 10.244.0.20}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: all, namespace: istio-system}
spec:
  tracing: [{providers: [{name: spans}], randomSamplingPercentage: 100}]
  metrics:
  - providers: [{name: prometheus}]
    overrides: [{tagOverrides: {path: {value: request.path}}}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: login}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  jwtRules:
  - {issuer: a, fromParams: [who], jwks: '{"keys": [{"kty": "oct", "alg": "HS256", "k": "SECRET-hmac-MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY"}]}'}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: ask}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  action: CUSTOM
  provider: {name: authz}
  rules: [{to: [{operation: {paths: ["/checked*"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: origin}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  action: DENY
  rules:
  - to: [{operation: {paths: ["/denied*"]}}]
    when: [{key: "request.headers[x-origin-verify]", notValues: [SECRET-condition]}, {key: "request.headers[x-request-id]", notValues: [a]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: echo}
spec:
  hosts: [echo.default.svc.cluster.local]
  http:
  - match: [{headers: {x-api-key: {exact: SECRET-routeheader}}, queryParams: {token: {exact: SECRET-routequery}}}]
    directResponse: {status: 200, body: {string: SECRET-directresponse}}
  - match:
    - headers: {cookie: {regex: "^(.*?;)?(session=SECRET-routecookie)(;.*)?$"}}
    - queryParams: {tenant_key: {exact: SECRET-routekey}}
    route: [{destination: {host: echo.default.svc.cluster.local}}]
  - match: [{uri: {prefix: /old}}]
    rewrite: {uri: /new}
    route: [{destination: {host: echo.default.svc.cluster.local}}]
  - match: [{uri: {prefix: /failed}}]
    route: [{destination: {host: helper.default.svc.cluster.local, port: {number: 9001}}}]
  - headers:
      request:
        set: {authorization: Bearer SECRET-setheader, x-api-key: "SECRET-percent%%3D", x-plain: SECRET-plainheader,
          x-token: "SECRET-format%REQ(:method)%"}
      response:
        add: {set-cookie: id=SECRET-setcookie}
    route: [{destination: {host: echo.default.svc.cluster.local}}]
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: module}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  url: http://ann:SECRET-moduleuser@$MODULE_SERVER/a.wasm?download=SECRET-modulequery
  failStrategy: FAIL_OPEN
  pluginConfig: {anything: SECRET-pluginconfig}
  vmConfig: {env: [{name: ANYTHING, value: SECRET-pluginvariable}]}
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: go-filter}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v2}]
  url: oci://gowaypoint.invalid/tenant
  pluginConfig: {header: SECRET-gofilter}
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: limit}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  url: oci://gowaypoint.invalid/ratelimit
  pluginConfig: {limits: [{rate: 1000/s, when: [{key: "request.headers[x-internal]", notValues: [SECRET-limit]}]}]}
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: filters}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: HTTP_FILTER
    match:
      context: SIDECAR_INBOUND
      listener: {filterChain: {name: "inbound-vip|80|http|echo-v2.default.svc.cluster.local", filter: {name: envoy.filters.network.http_connection_manager}}}
    patch:
      operation: INSERT_FIRST
      value:
        name: script
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
          default_source_code: {inline_string: "local key = 'SECRET-script' function envoy_on_request(h) end"}
  - applyTo: HTTP_FILTER
    match:
      context: SIDECAR_INBOUND
      listener: {filterChain: {name: "inbound-vip|80|http|echo-v2.default.svc.cluster.local", filter: {name: envoy.filters.network.http_connection_manager}}}
    patch:
      operation: INSERT_FIRST
      value:
        name: remote-keys
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
          providers:
            a:
              remote_jwks:
                http_uri:
                  uri: http://ann:SECRET-jwksuser@helper/keys?v=SECRET-jwksquery
                  cluster: outbound|9001||helper.default.svc.cluster.local
                  timeout: 5s
          rules: [{match: {prefix: /keys}, requires: {provider_name: a}}]
  - applyTo: HTTP_ROUTE
    match: {context: SIDECAR_INBOUND, routeConfiguration: {name: "inbound-vip|80|http|echo-v2.default.svc.cluster.local"}}
    patch:
      operation: MERGE
      value: {metadata: {filter_metadata: {script: {api_key: SECRET-metadata}}}}
