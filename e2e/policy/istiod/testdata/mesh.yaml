# The valid and invalid extension providers that the corpus refers to. The test adds trust domains
# and the root namespace.
extensionProviders:
- name: http-full
  envoyExtAuthzHttp:
    service: foo/ext-authz.foo.svc.cluster.local
    port: 8000
    timeout: 2.5s
    pathPrefix: /check
    failOpen: true
    statusOnError: "503"
    clearRouteCache: true
    includeRequestHeadersInCheck: [x-user, x-prefix-*, "*-suffix"]
    includeAdditionalHeadersInCheck: {x-b: two, x-a: one}
    includeRequestBodyInCheck: {maxRequestBytes: 8192, allowPartialMessage: true, packAsBytes: true}
    headersToUpstreamOnAllow: [authorization, x-up-*]
    headersToDownstreamOnDeny: [set-cookie, "*-deny"]
    headersToDownstreamOnAllow: [set-cookie, x-ok-*]
- name: http-bare
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000}
- name: http-deprecated-headers
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000, includeHeadersInCheck: [x-old]}
- name: grpc-full
  envoyExtAuthzGrpc:
    service: bar/grpc-authz.bar.svc.cluster.local
    port: 9000
    timeout: 0.25s
    failOpen: true
    statusOnError: "429"
    clearRouteCache: true
    includeRequestBodyInCheck: {maxRequestBytes: 1024}
- name: grpc-bare
  envoyExtAuthzGrpc: {service: grpc-authz.bar.svc.cluster.local, port: 9000}
- name: tracing
  zipkin: {service: ext-authz.foo.svc.cluster.local, port: 9411}
- name: bad-port
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 70000}
- name: bad-service
  envoyExtAuthzGrpc: {service: nowhere.foo.svc.cluster.local, port: 9000}
- name: bad-status
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000, statusOnError: "999"}
- name: bad-header
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000, headersToUpstreamOnAllow: ["*"]}
- name: bad-path-prefix
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000, pathPrefix: check}
- name: ambiguous-service
  envoyExtAuthzGrpc: {service: twice.example.com, port: 9000}
- name: qualified-service
  envoyExtAuthzGrpc: {service: bar/twice.example.com, port: 9000}
- name: Upper-Case
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000}
- name: under_score
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000}
- name: -leading
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000}
- name: twice-defined
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000}
- name: twice-defined
  envoyExtAuthzGrpc: {service: grpc-authz.bar.svc.cluster.local, port: 9000}
- name: lllllllllllllllllllllllllllllllllllllllllllllllllllllllllllllll
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000}
- name: llllllllllllllllllllllllllllllllllllllllllllllllllllllllllllllll
  envoyExtAuthzHttp: {service: ext-authz.foo.svc.cluster.local, port: 8000}
