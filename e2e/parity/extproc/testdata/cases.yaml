# Each case gives an external processor's replies to a request and its response. The results are
# compared with a real Envoy. Header values are base64-encoded, like raw_value.
- name: heads are shown, and pass
  requests: ["GET /", "x-a=1 x-a=2 POST /path?q=1 hello"]

- name: headers are set, added and removed
  says:
    request_headers: &change
      request_headers:
        response:
          header_mutation:
            set_headers:
            - {header: {key: X-Set, raw_value: c2V0}}
            - {header: {key: x-added, raw_value: YWRk}, append: true}
            - {header: {key: x-joined, raw_value: am9pbg==}, append: true}
            - {header: {key: x-value, value: plain}}
            - {header: {key: x-absent, raw_value: bmV3}, append_action: ADD_IF_ABSENT}
            - {header: {key: x-exists, raw_value: bmV3}, append_action: OVERWRITE_IF_EXISTS}
            - {header: {key: x-over, raw_value: bmV3}, append_action: OVERWRITE_IF_EXISTS_OR_ADD}
            - {header: {key: host, raw_value: ZWxzZQ==}}
            - {header: {key: ":path", raw_value: L290aGVy}}
            - {header: {key: ":method", raw_value: UFVU}}
            - {header: {key: x-envoy-thing, raw_value: MQ==}}
            remove_headers: [x-secret, host, ":path"]
    response_headers:
      response_headers:
        response:
          header_mutation: {set_headers: [{header: {key: x-said, raw_value: eWVz}}, {header: {key: ":status", raw_value: MjAx}}], remove_headers: [x-pod]}
  requests: ["GET /", "x-secret=1 x-joined=1 x-absent=1 x-exists=1 x-over=1 GET /"]

- name: what may be changed is configured
  filter: {mutation_rules: {allow_all_routing: true, allow_envoy: true, disallow_expression: {regex: "x-set"}}}
  says: {request_headers: *change}
  requests: ["GET /"]

- name: or is an error
  filter: {mutation_rules: {disallow_is_error: true}}
  says: {request_headers: *change}
  requests: ["GET /"]

- name: the request is routed anew
  says:
    request_headers: {request_headers: {response: {clear_route_cache: true, header_mutation: {set_headers: [{header: {key: x-special, raw_value: MQ==}}]}}}}
  requests: ["GET /"]

- name: or is not
  filter: {route_cache_action: RETAIN}
  says:
    request_headers: {request_headers: {response: {clear_route_cache: true, header_mutation: {set_headers: [{header: {key: x-special, raw_value: MQ==}}]}}}}
  requests: ["GET /"]

- name: the processor answers itself
  says:
    request_headers:
      immediate_response: {status: {code: 403}, body: bm8=, details: "not you", headers: {set_headers: [{header: {key: x-why, raw_value: YmVjYXVzZQ==}}]}}
  requests: ["GET /", "POST / hello", "content-type=application/grpc POST /a.B/C"]

- name: in the place of an answer
  says: {response_headers: {immediate_response: {status: {code: 502}, body: bm8=}}}
  requests: ["GET /"]

- name: it may not
  filter: {disable_immediate_response: true}
  says: {request_headers: {immediate_response: {status: {code: 403}}}}
  requests: ["GET /"]

- name: bodies in one piece
  filter: {processing_mode: {request_body_mode: BUFFERED, response_body_mode: BUFFERED}}
  says:
    request_headers: {request_headers: {response: {header_mutation: {remove_headers: [content-length]}}}}
    request_body: {request_body: {response: {body_mutation: {body: b3RoZXI=}, header_mutation: {set_headers: [{header: {key: x-late, raw_value: MQ==}}]}}}}
    response_headers: {response_headers: {response: {header_mutation: {remove_headers: [content-length]}}}}
    response_body: {response_body: {response: {body_mutation: {body: YW5zd2Vy}, header_mutation: {set_headers: [{header: {key: x-late, raw_value: MQ==}}]}}}}
  requests: ["GET /", "POST / hello"]

- name: of the wrong length
  filter: {processing_mode: {request_body_mode: BUFFERED}}
  says: {request_body: {request_body: {response: {body_mutation: {body: b3RoZXJz}}}}}
  requests: ["POST / hello"]

- name: bodies are cleared
  filter: {processing_mode: {request_header_mode: SKIP, request_body_mode: BUFFERED, response_header_mode: SKIP, response_body_mode: STREAMED}}
  says:
    request_body: {request_body: {response: {body_mutation: {clear_body: true}}}}
    response_body: {response_body: {response: {body_mutation: {clear_body: true}}}}
  requests: ["POST / hello"]

- name: the beginning of a body
  filter: {processing_mode: {request_body_mode: BUFFERED_PARTIAL}}
  says: {request_body: {request_body: {response: {body_mutation: {body: b3RoZXI=}}}}}
  requests: ["POST / hello"]

- name: bodies piece by piece
  filter: {processing_mode: {request_body_mode: STREAMED, response_body_mode: STREAMED}}
  says:
    request_body: {request_body: {response: {body_mutation: {body: b3RoZXI=}}}}
  requests: ["GET /", "POST / hello"]

- name: a body before the word on its head
  filter: {send_body_without_waiting_for_header_response: true, processing_mode: {request_body_mode: STREAMED, response_header_mode: SKIP}}
  requests: ["POST / hello"]

- name: the whole message is replaced
  says:
    request_headers: {request_headers: {response: {status: CONTINUE_AND_REPLACE, body_mutation: {body: b3RoZXI=}, header_mutation: {set_headers: [{header: {key: ":method", raw_value: UFVU}}]}}}}
    response_headers: {response_headers: {response: {status: CONTINUE_AND_REPLACE, body_mutation: {body: YW5zd2Vy}}}}
  requests: ["POST / hello"]

- name: both sides at their own pace
  filter: {processing_mode: {request_body_mode: FULL_DUPLEX_STREAMED, request_trailer_mode: SEND, response_body_mode: FULL_DUPLEX_STREAMED, response_trailer_mode: SEND}}
  says: {request_body: louder, response_body: louder}
  requests: ["GET /", "POST / hello"]

- name: as an inference gateway does it
  filter: {processing_mode: {request_body_mode: FULL_DUPLEX_STREAMED, request_trailer_mode: SEND, response_header_mode: SKIP}}
  says: {request_headers: nothing, request_body: hold}
  requests: ["POST / hello"]

- name: the mode is changed
  filter: {allow_mode_override: true, processing_mode: {response_header_mode: SKIP}}
  says:
    request_headers: {request_headers: {}, mode_override: {request_body_mode: BUFFERED, response_header_mode: SEND}}
  requests: ["POST / hello"]

- name: the mode may not be changed
  says:
    request_headers: {request_headers: {}, mode_override: {request_body_mode: BUFFERED}}
  requests: ["POST / hello"]

- name: the processor ends its stream
  says: {request_headers: end}
  requests: ["GET /"]

- name: the processor fails
  says: {request_headers: fail}
  requests: ["GET /"]

- name: and is passed over
  filter: {failure_mode_allow: true}
  says: {request_headers: fail}
  requests: ["GET /"]

- name: it fails at an answer
  filter: {status_on_error: {code: 503}}
  says: {response_headers: fail}
  requests: ["GET /"]

- name: nobody is there
  filter: {grpc_service: {envoy_grpc: {cluster_name: closed}}}
  requests: ["GET /"]

- name: it is named by its address
  direct: true
  says: {request_headers: *change}
  requests: ["GET /", "POST / hello"]

# When a stream times out, messages that the processor has not read are lost. The timeouts are long
# enough for a busy machine to read them.
- name: it takes too long
  filter: {message_timeout: 1s}
  says: {request_headers: hang}
  requests: ["GET /"]

- name: and is left behind
  filter: {message_timeout: 1s, failure_mode_allow: true}
  says: {request_headers: hang}
  requests: ["POST / hello"]

- name: it says something else
  says: {request_headers: {response_headers: {}}}
  requests: ["GET /"]

- name: it says nothing
  says: {request_headers: {}}
  requests: ["GET /"]

- name: it only listens
  filter: {observability_mode: true, deferred_close_timeout: 1s, processing_mode: {request_body_mode: STREAMED}}
  says: {request_headers: nothing, request_body: nothing, response_headers: nothing}
  requests: ["POST / hello"]

- name: attributes and headers that it is shown
  filter:
    request_attributes: [request.method, request.size, source.port > 0]
    response_attributes: [response.code]
    forward_rules: {allowed_headers: {patterns: [{prefix: x-}, {exact: ":method"}]}, disallowed_headers: {patterns: [{exact: x-secret}]}}
  requests: ["x-a=1 x-secret=1 GET /"]

- name: a route has other settings
  filter: {processing_mode: {request_header_mode: SKIP, response_header_mode: SKIP}}
  route: {processing_mode: {response_header_mode: SKIP}, grpc_initial_metadata: [{key: x-route, value: a}]}
  requests: ["GET /"]
