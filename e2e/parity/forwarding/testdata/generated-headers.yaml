# The cases of TestGeneratedHeadersMatchEnvoy; see headerCase. An HTTP/2 peer omits the headers that
# HTTP/2 forbids, so a case that is only about those leaves it out.

# Upgrades
- name: WebSocket
  clients: ["1.1", "2"]
  backends: ["1.1", "2"]
  request: ["Connection: Upgrade", "Upgrade: websocket"]
  status: "101"
  response: ["Connection: Upgrade", "Upgrade: websocket"]
- name: WebSocket in lowercase
  clients: ["1.1"]
  backends: ["1.1", "2"]
  request: ["Connection: upgrade", "Upgrade: websocket"]
  status: "101"
  response: ["Connection: upgrade", "Upgrade: websocket"]
- name: WebSocket from Firefox
  clients: ["1.1"]
  backends: ["1.1", "2"]
  request: ["Connection: keep-alive, Upgrade", "Upgrade: websocket"]
  status: "101"
  response: ["Connection: keep-alive, Upgrade", "Upgrade: websocket"]
- name: WebSocket with two Connection lines
  clients: ["1.1"]
  backends: ["1.1", "2"]
  request: ["Connection: keep-alive", "Connection: Upgrade", "Upgrade: websocket"]
  status: "101"
  response: ["Connection: keep-alive", "Connection: Upgrade", "Upgrade: websocket"]
- name: WebSocket with capitals
  clients: ["1.1", "2"]
  backends: ["1.1", "2"]
  request: ["Connection: Upgrade", "Upgrade: WebSocket"]
  status: "101"
  response: ["Connection: Upgrade", "Upgrade: WebSocket"]
- name: WebSocket that lists another header
  clients: ["1.1"]
  backends: ["1.1", "2"]
  request: ["Connection: Upgrade, x-hop", "Upgrade: websocket", "X-Hop: 1"]
  status: "101"
  response: ["Connection: Upgrade, x-hop", "Upgrade: websocket"]
- name: WebSocket whose server spells it differently
  clients: ["1.1", "2"]
  backends: ["1.1"]
  request: ["Connection: Upgrade", "Upgrade: websocket"]
  status: "101"
  response: ["Connection: upgrade", "Upgrade: WebSocket"]
- name: WebSocket with a zero length
  clients: ["1.1"]
  backends: ["1.1"]
  request: ["Connection: Upgrade", "Upgrade: websocket", "Content-Length: 0"]
  status: "101"
  response: ["Connection: Upgrade", "Upgrade: websocket", "Content-Length: 0"]
- name: WebSocket that is rejected
  clients: ["1.1", "2"]
  request: ["Connection: Upgrade", "Upgrade: websocket"]
  status: "403"
  response: ["Content-Length: 2"]
  responseBody: "no"
- name: upgrade to h2c
  clients: ["1.1"]
  request: ["Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABk"]
- name: Upgrade without Connection
  clients: ["1.0", "1.1"]
  request: ["Upgrade: websocket"]
- name: Connection without Upgrade
  clients: ["1.0", "1.1"]
  request: ["Connection: Upgrade"]
- name: response that offers an upgrade
  backends: ["1.0", "1.1"]
  status: "426"
  response: ["Connection: Upgrade", "Upgrade: h2,h2c", "Content-Length: 0"]

# Connection and Keep-Alive
- name: plain
- name: client closes
  clients: ["1.0", "1.1"]
  request: ["Connection: close"]
- name: client closes with a capital
  clients: ["1.0", "1.1"]
  request: ["Connection: Close"]
- name: client keeps alive
  clients: ["1.0", "1.1"]
  request: ["Connection: Keep-Alive", "Keep-Alive: timeout=5"]
- name: client keeps alive after a body
  clients: ["1.0", "1.1"]
  request: ["Connection: keep-alive"]
  status: "200"
  response: ["Content-Length: 5"]
  responseBody: hello
- name: Proxy-Connection keeps alive
  clients: ["1.0", "1.1"]
  request: ["Proxy-Connection: keep-alive"]
- name: Proxy-Connection closes
  clients: ["1.0", "1.1"]
  request: ["Proxy-Connection: close"]
- name: client lists a header
  clients: ["1.0", "1.1"]
  request: ["Connection: x-hop", "X-Hop: 1"]
- name: backend closes
  backends: ["1.0", "1.1"]
  response: ["Connection: close"]
- name: backend keeps alive
  backends: ["1.0", "1.1"]
  response: ["Connection: Keep-Alive", "Keep-Alive: timeout=5, max=100", "Proxy-Connection: keep-alive"]
- name: backend lists a header
  backends: ["1.0", "1.1"]
  response: ["Connection: x-hop", "X-Hop: 1"]

# TE and Trailer
- name: TE
  request: ["TE: trailers"]
- name: TE with a capital
  clients: ["1.0", "1.1"]
  request: ["TE: Trailers"]
- name: TE in a list
  clients: ["1.0", "1.1"]
  request: ["Connection: TE", "TE: gzip, trailers"]
- name: TE without trailers
  clients: ["1.0", "1.1"]
  request: ["TE: gzip"]
- name: TE in a response
  response: ["TE: trailers"]
- name: Trailer
  clients: ["1.1", "2"]
  backends: ["1.1", "2"]
  method: POST
  request: ["Transfer-Encoding: chunked", "Trailer: X-Sum"]
  requestBody: hello
  status: "200"
  response: ["Transfer-Encoding: chunked", "Trailer: X-Sum"]
  responseBody: hello

# Expect
- name: Expect
  clients: ["1.1", "2"]
  backends: ["1.1", "2"]
  method: POST
  request: ["Expect: 100-continue", "Content-Length: 5"]
  requestBody: hello
  interim: "100"
- name: Expect with a capital
  clients: ["1.1", "2"]
  backends: ["1.1", "2"]
  method: POST
  request: ["Expect: 100-Continue", "Content-Length: 5"]
  requestBody: hello
  interim: "100"
- name: Expect that the backend ignores
  method: POST
  request: ["Expect: 100-continue", "Content-Length: 5"]
  requestBody: hello
- name: Expect of something else
  request: ["Expect: other"]
- name: early hints
  clients: ["1.1", "2"]
  backends: ["1.1", "2"]
  interim: "103"

# The framing of requests
- name: POST without a body
  method: POST
- name: PUT without a body
  method: PUT
- name: PATCH without a body
  method: PATCH
- name: DELETE without a body
  method: DELETE
- name: OPTIONS without a body
  method: OPTIONS
- name: TRACE without a body
  method: TRACE
- name: GET with a zero length
  request: ["Content-Length: 0"]
- name: POST with a zero length
  method: POST
  request: ["Content-Length: 0"]
- name: request with a length
  method: POST
  request: ["Content-Length: 5"]
  requestBody: hello
- name: request length with a leading zero
  method: POST
  request: ["Content-Length: 05"]
  requestBody: hello
- name: chunked request
  clients: ["1.1", "2"]
  method: POST
  request: ["Transfer-Encoding: chunked"]
  requestBody: hello
- name: chunked request with a capital
  clients: ["1.1"]
  method: POST
  request: ["Transfer-Encoding: Chunked"]
  requestBody: hello
- name: chunked GET
  clients: ["1.1", "2"]
  request: ["Transfer-Encoding: chunked"]
  requestBody: hello

# The framing of responses
- name: response with a length
  status: "200"
  response: ["Content-Length: 5"]
  responseBody: hello
- name: response length with a leading zero
  status: "200"
  response: ["Content-Length: 05"]
  responseBody: hello
- name: response with a zero length
  status: "200"
  response: ["Content-Length: 0"]
- name: response that ends with its headers
  backends: ["2"]
  status: "200"
- name: response without a length
  status: "200"
  responseBody: hello
- name: chunked response
  backends: ["1.1"]
  status: "200"
  response: ["Transfer-Encoding: chunked"]
  responseBody: hello
- name: chunked response with a capital
  backends: ["1.1"]
  status: "200"
  response: ["Transfer-Encoding: Chunked"]
  responseBody: hello
- name: HEAD with a length
  method: HEAD
  status: "200"
  response: ["Content-Length: 5"]
- name: HEAD without a length
  method: HEAD
  status: "200"
- name: HEAD that is chunked
  backends: ["1.1"]
  method: HEAD
  status: "200"
  response: ["Transfer-Encoding: chunked"]
- name: status 204 with a zero length
  response: ["Content-Length: 0"]
- name: status 205
  status: "205"
  response: ["Content-Length: 0"]
- name: status 304
  status: "304"
- name: status 304 with a length
  status: "304"
  response: ["Content-Length: 5"]
- name: Date and Server
  response: ["Date: Mon, 01 Jan 2024 00:00:00 GMT", "Server: app"]

# Local replies
- name: local reply
  local: direct
- name: local reply
  local: empty
- name: local reply
  local: no-content
- name: local reply
  local: not-modified
- name: local reply
  local: redirect
- name: local reply
  local: no-cluster
- name: local reply
  local: no-route
- name: local reply to HEAD
  local: direct
  method: HEAD
- name: local reply to HEAD
  local: redirect
  method: HEAD
- name: local reply to HEAD
  local: no-cluster
  method: HEAD
- name: local reply to a client that closes
  local: direct
  clients: ["1.0", "1.1"]
  request: ["Connection: close"]
- name: local reply to gRPC
  local: direct
  clients: ["1.1", "2"]
  method: POST
  request: ["Content-Type: application/grpc", "TE: trailers"]
- name: local reply to gRPC
  local: no-cluster
  clients: ["1.1", "2"]
  method: POST
  request: ["Content-Type: application/grpc", "TE: trailers"]
- name: local reply to a WebSocket
  local: no-route
  clients: ["1.1", "2"]
  request: ["Connection: Upgrade", "Upgrade: websocket"]
- name: local reply to an unknown upgrade
  local: direct
  clients: ["1.1", "2"]
  request: ["Connection: Upgrade", "Upgrade: other"]
- name: local reply before the body
  local: no-route
  method: POST
  request: ["Content-Length: 5"]
  unfinished: true
- name: local reply to Expect
  local: no-route
  clients: ["1.1", "2"]
  method: POST
  request: ["Expect: 100-continue", "Content-Length: 5"]
  unfinished: true
