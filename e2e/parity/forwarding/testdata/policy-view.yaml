# The grid of TestPolicyViewMatchesEnvoy. Each shape is sent with each header, and over HTTP/1.1
# also with that header listed in Connection.
shapes:
- {name: plain, clients: ["1.1"], method: GET}
- {name: chunked, clients: ["1.1"], method: POST, request: ["Transfer-Encoding: chunked"], requestBody: a}
- {name: upgrade, clients: ["1.1"], method: GET, request: ["Connection: Upgrade", "Upgrade: websocket"]}
- name: h2c offer
  clients: ["1.1"]
  method: GET
  request: ["Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABk"]
- {name: unlisted upgrade, clients: ["1.1"], method: GET, request: ["Upgrade: websocket"]}
- {name: HTTP2, clients: ["2"], method: GET}
- name: gRPC
  clients: ["2"]
  method: POST
  request: ["Content-Type: application/grpc", "TE: trailers"]
  requestBody: "\0\0\0\0\0"
- {name: HTTP2 upgrade, clients: ["2"], method: GET, request: ["Upgrade: websocket"]}
- {name: non-ASCII query, clients: ["2"], method: GET, query: "?q=é"}

# The client adds one of these headers to a shape. Except for the first, a proxy consumes, adds or
# removes each of them before authorization.
addedHeaders:
  x-ordinary: "1"
  expect: 100-continue
  forwarded: for=203.0.113.7
  keep-alive: timeout=5
  proxy-connection: keep-alive
  x-forwarded-client-cert: URI=spiffe://a
  x-forwarded-for: 203.0.113.7
  x-forwarded-proto: https
  x-request-id: "1"
  x-envoy-attempt-count: "7"
  x-envoy-decorator-operation: a
  x-envoy-downstream-service-cluster: a
  x-envoy-downstream-service-node: a
  x-envoy-expected-rq-timeout-ms: "60000"
  x-envoy-external-address: 203.0.113.7
  x-envoy-force-trace: "true"
  x-envoy-hedge-on-per-try-timeout: "true"
  x-envoy-internal: "true"
  x-envoy-ip-tags: a
  x-envoy-max-retries: "1"
  x-envoy-original-host: a
  x-envoy-original-path: /a
  x-envoy-original-url: http://a/
  x-envoy-peer-metadata: Cg==
  x-envoy-peer-metadata-id: a
  x-envoy-retriable-header-names: a
  x-envoy-retriable-status-codes: "418"
  x-envoy-retry-grpc-on: cancelled
  x-envoy-retry-on: 5xx
  x-envoy-upstream-alt-stat-name: a
  x-envoy-upstream-rq-per-try-timeout-ms: "60000"
  x-envoy-upstream-rq-timeout-alt-response: "1"
  x-envoy-upstream-rq-timeout-ms: "60000"
  x-envoy-upstream-stream-duration-ms: "60000"

# These headers make a shape what it is, so a rule sees them as the shape has them. The value is
# the one that a rule compares with.
shapeHeaders:
  ":method": GET
  ":scheme": http
  connection: upgrade
  content-length: "0"
  http2-settings: AAMAAABk
  te: trailers
  transfer-encoding: chunked
  upgrade: websocket
