# These cases are compared with a real Envoy here. They also run in waypoint/filters/extauthz against
# recorded results, which `go test ./waypoint/filters/extauthz -update` rewrites.
#
# The service's responses, selected by the last path segment of the request. An unlisted name gets
# an error over gRPC and 500 over HTTP. "hang" waits until the proxy times out.
grpc:
  ok: {status: {code: 0}}
  empty: {}
  headers:
    ok_response:
      headers:
      - header: {key: X-Plain, value: set}
      - {header: {key: x-old-false, value: set}, append: false}
      - {header: {key: x-old-true, value: more}, append: true}
      - {header: {key: x-absent, value: set}, append_action: ADD_IF_ABSENT}
      - {header: {key: x-exists, value: set}, append_action: OVERWRITE_IF_EXISTS}
      - {header: {key: x-over, value: set}, append_action: OVERWRITE_IF_EXISTS_OR_ADD}
      headers_to_remove: [x-secret, host, ":path"]
      response_headers_to_add:
      - header: {key: x-pod, value: plain}
      - {header: {key: x-false, value: a}, append: false}
      - {header: {key: x-true, value: b}, append: true}
      - {header: {key: x-new, value: c}, append_action: ADD_IF_ABSENT}
      - {header: {key: x-not, value: d}, append_action: OVERWRITE_IF_EXISTS}
    dynamic_metadata: {user: joe}
  special: {ok_response: {headers: [{header: {key: x-special, value: "1"}}]}}
  query:
    ok_response:
      query_parameters_to_set: [{key: a, value: "1"}, {key: new, value: "%20"}]
      query_parameters_to_remove: [gone]
  query-plain: {ok_response: {query_parameters_to_set: [{key: a, value: "1-_.~Z"}]}}
  query-odd: {ok_response: {query_parameters_to_set: [{key: a, value: "1*2"}]}}
  query-slash: {ok_response: {query_parameters_to_set: [{key: a, value: "1/2"}]}}
  query-plus: {ok_response: {query_parameters_to_set: [{key: a, value: "1+2"}]}}
  envoy: {ok_response: {headers: [{header: {key: x-envoy-thing, value: "1"}}, {header: {key: x-good, value: "1"}}, {header: {key: x-bad, value: "1"}}], headers_to_remove: [x-bad-too]}}
  authority: {ok_response: {headers: [{header: {key: ":authority", value: "else"}}, {header: {key: x-good, value: "1"}}]}}
  denied: {status: {code: 7}}
  denied-message: {status: {code: 16, message: "no"}, denied_response: {}}
  denied-full:
    status: {code: 7}
    denied_response:
      status: {code: 401}
      headers:
      - header: {key: WWW-Authenticate, value: Basic}
      - header: {key: set-cookie, value: a=1}
      - header: {key: set-cookie, value: b=2}
      - header: {key: content-type, value: text/html}
      - {header: {key: x-true, value: b}, append: true}
      body: "<b>no</b>"
  denied-why: {status: {code: 7}, denied_response: {status: {code: 401}, headers: [{header: {key: x-why, value: a}}, {header: {key: x-why, value: b}}]}}
  denied-200: {status: {code: 7}, denied_response: {status: {code: 200}, body: fine}}
  error: {status: {code: 13}, error_response: {status: {code: 502}, body: broken, headers: [{header: {key: x-why, value: database}}]}}
  error-plain: {status: {code: 13}, error_response: {}}
  bad-value: {ok_response: {headers: [{header: {key: x-a, value: "a\nb"}}]}}
  bad-name: {ok_response: {headers: [{header: {key: "x a", value: "a"}}]}}
  bad-reply: {status: {code: 7}, denied_response: {headers: [{header: {key: x-a, value: "a\nb"}}]}}
  bad-query: {ok_response: {query_parameters_to_set: [{key: a, value: "b c"}]}}
http:
  ok: {status: 200}
  accepted: {status: 202, headers: {x-up: [a]}}
  headers: {status: 200, headers: {x-up: [a], x-more: [b, c], x-client: [d, e], x-meta: [f], x-other: [g], x-envoy-auth-headers-to-remove: ["x-secret, x-secret-2"]}, body: unseen}
  denied: {status: 403, headers: {x-up: [a], x-client: [d, e], x-other: [g], set-cookie: [a=1, b=2], content-type: [text/html]}, body: "<b>no</b>"}
  login: {status: 302, headers: {location: ["http://login/"], x-client: [d], x-other: [g]}}
  authenticate: {status: 401, headers: {www-authenticate: [Basic], x-other: [g]}}
  broken: {status: 503, body: unseen}

cases:
- name: plain
  filter: &grpc {grpc_service: {envoy_grpc: {cluster_name: authz, authority: authz}, timeout: 10s}}
  requests: [/ok, x-forwarded-for=192.0.2.1 /ok, /empty, x-a=1 x-a=2 cookie=a=b authorization=me x-envoy-auth-partial-body=true POST /ok/ok 12345, /headers,
    x-plain=1 x-old-false=1 x-old-true=1 x-old-true=2 x-absent=1 x-exists=1 x-over=1 x-over=2 x-secret=1 /headers, /special,
    /query, "/query?b=2&a=x&a=y&gone=1&z&b=1", /denied, /denied-message, /denied-full, /denied-200, /missing, /error, /error-plain, content-type=application/grpc POST /denied,
    content-type=application/grpc POST /denied-full, content-type=application/grpc POST /missing, content-type=application/grpc POST /error, HEAD /denied-full, /authority]
- name: impatient
  filter: {grpc_service: {envoy_grpc: {cluster_name: authz, authority: authz}, timeout: 0.3s}, status_on_error: {code: 503}}
  requests: [/hang, /missing, /error]
- name: closed
  filter: {grpc_service: {envoy_grpc: {cluster_name: closed, authority: authz}, timeout: 10s}}
  requests: [/ok]
- name: open
  filter: {grpc_service: {envoy_grpc: {cluster_name: authz, authority: authz}, timeout: 0.3s}, failure_mode_allow: true, failure_mode_allow_header_add: true, stat_prefix: open}
  requests: [/hang, /missing, /error, /denied, /ok]
- name: marked
  filter:
    <<: *grpc
    filter_enabled_metadata: &marked {filter: envoy.filters.http.rbac, path: [{key: istio_ext_authz_shadow_effective_policy_id}], value: {string_match: {prefix: istio-ext-authz-opa}}}
  requests: [/denied, x-mark=1 /denied, x-mark=1 /ok]
- name: marked or denied
  filter: {<<: *grpc, filter_enabled_metadata: *marked, deny_at_disable: {runtime_key: a, default_value: true}, status_on_error: {code: 429}}
  requests: [/ok, x-mark=1 /ok]
- name: never
  filter: {<<: *grpc, filter_enabled: {default_value: {numerator: 0}}}
  requests: [/denied]
- name: strict
  filter: {<<: *grpc, validate_mutations: true, clear_route_cache: true, max_denied_response_body_bytes: 3}
  requests: [/headers, /special, /bad-value, /bad-name, /bad-reply, /bad-query, /denied-full, /query, /query-plain, /query-odd, /query-slash, /query-plus]
- name: rules
  filter: {<<: *grpc, decoder_header_mutation_rules: {disallow_expression: {regex: "x-bad.*"}}}
  requests: [x-bad=client x-bad-too=1 /envoy, /headers]
- name: strict rules
  filter: {<<: *grpc, decoder_header_mutation_rules: {disallow_expression: {regex: "x-bad.*"}, allow_envoy: true, disallow_is_error: true}}
  requests: [/envoy, /special]
- name: body
  filter: {<<: *grpc, with_request_body: {max_request_bytes: 10}}
  requests: [/ok, POST /ok 12345, POST /ok 1234567890, POST /ok 12345678901, POST /denied 12345, POST /missing 12345678901]
- name: part of the body
  filter: {<<: *grpc, with_request_body: {max_request_bytes: 10, allow_partial_message: true, pack_as_bytes: true}}
  requests: [POST /ok 12345, POST /ok 123456789012345]
- name: part of a long body
  filter: {<<: *grpc, with_request_body: {max_request_bytes: 100000, allow_partial_message: true}}
  requests: [POST /ok 50000bytes, POST /ok 90000bytes, POST /ok 1000000bytes, POST /denied 150000bytes]
- name: long body
  filter: {<<: *grpc, with_request_body: {max_request_bytes: 300000}}
  requests: [POST /ok 50000bytes, POST /ok 300000bytes, POST /denied 300000bytes]
- name: body open
  filter: {<<: *grpc, failure_mode_allow: true, with_request_body: {max_request_bytes: 10}}
  requests: [POST /ok 12345678901]
- name: about
  filter:
    <<: *grpc
    include_peer_certificate: true
    include_tls_session: true
    metadata_context_namespaces: [envoy.filters.http.rbac, nothing]
    route_metadata_context_namespaces: [plans]
    disallowed_headers: {patterns: [{prefix: x-}]}
  requests: [x-a=1 x-mark=1 /ok]
- name: some headers
  filter: {<<: *grpc, allowed_headers: {patterns: [{exact: x-a}, {prefix: X-B, ignore_case: true}]}, disallowed_headers: {patterns: [{suffix: "-no"}]}}
  requests: [x-a=1 x-b1=2 x-b-no=3 x-c=4 /ok]
- name: raw headers
  filter: {<<: *grpc, encode_raw_headers: true, allowed_headers: {patterns: [{prefix: x-a}]}, with_request_body: {max_request_bytes: 10}}
  requests: [x-a=1 x-a=2 x-a=é POST /ok 1234]
- name: no metadata
  filter: {<<: *grpc, enable_dynamic_metadata_ingestion: false}
  requests: [/headers]
- name: extensions
  filter: *grpc
  host: {check_settings: {context_extensions: {a: host, b: host}}}
  route: {check_settings: {context_extensions: {b: route}, with_request_body: {max_request_bytes: 3, allow_partial_message: true}}}
  requests: [POST /ok 12345]
- name: other service
  filter: {grpc_service: {envoy_grpc: {cluster_name: closed, authority: authz}}}
  route: {check_settings: {grpc_service: {envoy_grpc: {cluster_name: authz, authority: authz}, timeout: 10s}}}
  requests: [/ok, /denied]

- name: shadow
  filter: {<<: *grpc, shadow_mode: true}
  requests: [/ok, /headers, /denied, /denied-200, /denied-why, /error, /missing]
- name: strict shadow
  filter: {<<: *grpc, shadow_mode: true, validate_mutations: true, failure_mode_allow: true}
  requests: [/special, /bad-value, /bad-reply, /missing]
- name: http
  filter: &http {http_service: {server_uri: {uri: "http://authz", cluster: authz-http, timeout: 10s}}}
  requests: [/ok, /accepted, x-up=1 x-secret=2 authorization=me cookie=a=b /headers, /denied, /login, /authenticate, /broken, POST /ok 12345, content-type=application/grpc POST /denied, HEAD /denied, HEAD /ok]
- name: http lists
  filter:
    http_service:
      server_uri: {uri: "http://authz", cluster: authz-http, timeout: 10s}
      path_prefix: /check
      authorization_request: {headers_to_add: [{key: x-added, value: "%REQ(:method)%"}, {key: x-b, value: over}]}
      authorization_response:
        allowed_upstream_headers: {patterns: [{exact: x-up}]}
        allowed_upstream_headers_to_append: {patterns: [{exact: x-more}]}
        allowed_client_headers: {patterns: [{exact: x-client}]}
        allowed_client_headers_on_success: {patterns: [{exact: x-client}]}
        dynamic_metadata_from_headers: {patterns: [{exact: x-meta}]}
    allowed_headers: {patterns: [{prefix: x-a}, {exact: x-b}]}
    with_request_body: {max_request_bytes: 10, allow_partial_message: true}
    metadata_context_namespaces: [a]
  requests: [x-a=1 x-a=2 x-b=1 x-c=1 /ok, x-up=1 x-up=2 x-more=1 /headers, /denied, /login, /authenticate, POST /ok 12345, POST /ok 123456789012345]
- name: http override
  filter: {http_service: {server_uri: {uri: "http://authz", cluster: authz-http, timeout: 0.3s}, path_override: /hang}, failure_mode_allow: true}
  requests: [/ok]
