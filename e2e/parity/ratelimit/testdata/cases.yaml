# Each rate limit case has its own requests, which go through both proxies. See rateLimitCase in
# envoy_test.go. A limit that is checked in the request to the rate limit service ends with the
# request ID.

answers:
  ok: {overall_code: OK}
  headers: {overall_code: OK, request_headers_to_add: [{key: X-Plan, value: gold}], response_headers_to_add: [{key: x-service, value: a}, {key: x-service, value: b}]}
  over: {overall_code: OVER_LIMIT}
  full:
    overall_code: OVER_LIMIT
    raw_body: c2xvd2Vy
    response_headers_to_add: [{key: content-type, value: text/x}, {key: x-service, value: a}]
    statuses:
    - {code: OK, current_limit: {requests_per_unit: 100, unit: HOUR}, limit_remaining: 9, duration_until_reset: 3s}
    - {code: OVER_LIMIT, current_limit: {requests_per_unit: 10, unit: SECOND, name: per user}, duration_until_reset: 1s}

cases:
- name: source cluster
  route: {rate_limits: [{actions: [{source_cluster: {}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: destination cluster
  route: {rate_limits: [{actions: [{destination_cluster: {}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: remote address
  route: {rate_limits: [{actions: [{remote_address: {}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/", "x-forwarded-for=10.1.2.3 /"]
- name: masked remote address
  route: {rate_limits: [{actions: [{masked_remote_address: {v4_prefix_mask_len: 8}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: masked remote address by default
  route: {rate_limits: [{actions: [{masked_remote_address: {}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: generic key
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: "%REQ(x-a)%", default_value: d}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["x-a=1 /"]
- name: generic key with a key
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v, descriptor_key: k}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: request header
  route: {rate_limits: [{actions: [{request_headers: {header_name: x-user, descriptor_key: user}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["x-user=joe /", "x-user=joe x-user=jim /", "/"]
- name: request header that may be absent
  route: {rate_limits: [{actions: [{request_headers: {header_name: x-user, descriptor_key: user, skip_if_absent: true}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["x-user=joe /", "/"]
- name: path
  route: {rate_limits: [{actions: [{request_headers: {header_name: ":path", descriptor_key: path}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/a?b=c"]
- name: query parameter
  route: {rate_limits: [{actions: [{query_parameters: {query_parameter_name: user, descriptor_key: user}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/?user=joe", "/?user=j%6fe+x&user=jim", "/?us%65r=joe", "/?user=", "/?user", "/", "/?a=%zz&user=%zz"]
- name: query parameter that may be absent
  route: {rate_limits: [{actions: [{query_parameters: {query_parameter_name: user, descriptor_key: user, skip_if_absent: true}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/?user=joe", "/", "/?user="]
- name: header match
  route: {rate_limits: [{actions: [{header_value_match: {descriptor_value: v, headers: [{name: x-a, string_match: {exact: "1"}}]}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["x-a=1 /", "x-a=2 /", "/"]
- name: no header match
  route: {rate_limits: [{actions: [{header_value_match: {descriptor_value: v, descriptor_key: k, expect_match: false, headers: [{name: x-a, string_match: {exact: "1"}}]}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["x-a=1 /", "x-a=2 /", "/"]
- name: query match
  route: {rate_limits: [{actions: [{query_parameter_value_match: {descriptor_value: v, query_parameters: [{name: a, string_match: {exact: b}}]}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/?a=b", "/?a=%62", "/?a=c", "/"]
- name: no query match
  route: {rate_limits: [{actions: [{query_parameter_value_match: {descriptor_value: v, expect_match: false, query_parameters: [{name: a}]}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/?a=b", "/"]
- name: metadata of the route
  route: {rate_limits: [{actions: [{metadata: {descriptor_key: plan, source: ROUTE_ENTRY, metadata_key: {key: plans, path: [{key: plan}]}}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: metadata that is not there
  route: {rate_limits: [{actions: [{metadata: {descriptor_key: plan, metadata_key: {key: plans, path: [{key: plan}]}}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: metadata with a default
  route: {rate_limits: [{actions: [{metadata: {descriptor_key: plan, default_value: d, metadata_key: {key: plans, path: [{key: plan}]}}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: metadata that may be absent
  route: {rate_limits: [{actions: [{metadata: {descriptor_key: plan, skip_if_absent: true, metadata_key: {key: plans, path: [{key: plan}]}}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: address match
  route: {rate_limits: [{actions: [{remote_address_match: {descriptor_value: "a%REQ(x-user)%", address_matcher: {ranges: [{address_prefix: 127.0.0.0, prefix_len: 8}]}}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["x-user=joe /", "/"]
- name: address match, empty
  route: {rate_limits: [{actions: [{remote_address_match: {descriptor_value: "%REQ(x-user)%", address_matcher: {ranges: [{address_prefix: 127.0.0.0, prefix_len: 8}]}}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["x-user=joe /", "/"]
- name: address match, inverted
  route: {rate_limits: [{actions: [{remote_address_match: {descriptor_value: v, address_matcher: {invert_match: true, ranges: [{address_prefix: 127.0.0.0, prefix_len: 8}]}}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]

# The service's responses.
- name: headers
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {domain: headers}
  requests: ["/"]
- name: over the limit
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {domain: over}
  requests: ["/", "content-type=application/grpc /"]
- name: over the limit with all
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {domain: full}
  requests: ["/", "content-type=application/grpc /"]
- name: headers about the limit
  route: {rate_limits: [{x_ratelimit_option: DRAFT_VERSION_03, actions: [{generic_key: {descriptor_value: v}}]}, {x_ratelimit_option: DRAFT_VERSION_03, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {domain: full}
  requests: ["/"]
- name: an error
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {domain: nobody}
  requests: ["/", "content-type=application/grpc /"]

# Which limits apply.
- name: of the host
  host: {rate_limits: [{actions: [{generic_key: {descriptor_value: host}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: of the route
  host: {rate_limits: [{actions: [{generic_key: {descriptor_value: host}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: of both
  host: {rate_limits: [{actions: [{generic_key: {descriptor_value: host}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  route: {include_vh_rate_limits: true, rate_limits: [{actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: of the host by the filter
  host: {rate_limits: [{actions: [{generic_key: {descriptor_value: host}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {vh_rate_limits: INCLUDE}
  requests: ["/"]
- name: not of the host
  host: {rate_limits: [{actions: [{generic_key: {descriptor_value: host}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {vh_rate_limits: IGNORE}
  requests: ["/"]
- name: of another stage
  host: {rate_limits: [{actions: [{generic_key: {descriptor_value: host}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  route: {rate_limits: [{stage: 1, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: of the filter
  host: {rate_limits: [{actions: [{generic_key: {descriptor_value: host}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {rate_limits: [{actions: [{generic_key: {descriptor_value: filter}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: with an override
  route: {rate_limits: [{limit: {rate_limit: {requests_per_unit: 7, unit: DAY}}, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: with hits
  global: {rate_limits: [{hits_addend: {number: 5}, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: with hits of the request
  global: {rate_limits: [{hits_addend: {format: "%REQ(x-cost)%"}, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["x-cost=7 /", "x-cost=no /", "/", "x-cost=0 /"]
- name: with hits at the route
  route: {rate_limits: [{hits_addend: {number: 5}, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: with a key that could disable it
  route: {rate_limits: [{disable_key: k, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: for a request that is over
  route: {rate_limits: [{actions: [{generic_key: {descriptor_value: v}}]}, {apply_on_stream_done: true, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]

# Local limits. Tokens refill slowly so that the test also passes on a slow machine.
- name: local
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 2, tokens_per_fill: 1, fill_interval: 36000s}}
  requests: ["/", "/", "/", "content-type=application/grpc /"]
- name: local, for gRPC
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 2, tokens_per_fill: 1, fill_interval: 36000s}, rate_limited_as_resource_exhausted: true}
  requests: ["/", "/", "content-type=application/grpc /"]
- name: local, with a status
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 2, tokens_per_fill: 1, fill_interval: 36000s}, status: {code: 503}, response_headers_to_add: [{header: {key: x-added, value: "%REQ(x-id)%"}}, {header: {key: content-type, value: text/x}}]}
  requests: ["/", "/", "/"]
- name: local, with headers
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 2, tokens_per_fill: 1, fill_interval: 36000s}, enable_x_ratelimit_headers: DRAFT_VERSION_03}
  requests: ["/", "/", "/"]
- name: local, nothing is allowed
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 0, fill_interval: 1s}, enable_x_ratelimit_headers: DRAFT_VERSION_03}
  requests: ["/"]
- name: local, not enforced
  local: {filter_enabled: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 2, tokens_per_fill: 1, fill_interval: 36000s}, request_headers_to_add_when_not_enforced: [{header: {key: x-limited, value: "yes"}}]}
  requests: ["/", "/", "/"]
- name: local, not enabled
  local: {token_bucket: {max_tokens: 2, tokens_per_fill: 1, fill_interval: 36000s}}
  requests: ["/", "/", "/"]
- name: local, by descriptor of the filter
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 6, fill_interval: 36000s}, enable_x_ratelimit_headers: DRAFT_VERSION_03, descriptors: [
    {entries: [{key: user, value: joe}], token_bucket: {max_tokens: 1, fill_interval: 3600s}},
    {entries: [{key: user, value: shadow}], token_bucket: {max_tokens: 1, fill_interval: 3600s}, shadow_mode: true},
    {entries: [{key: plan}], token_bucket: {max_tokens: 1, fill_interval: 3600s}},
    {entries: [{key: cost, value: "1"}], token_bucket: {max_tokens: 10, fill_interval: 3600s}}], rate_limits: [{actions: [{request_headers: {header_name: x-user, descriptor_key: user}}]}, {actions: [{request_headers: {header_name: x-plan, descriptor_key: plan}}]}]}
  requests: ["x-user=joe /", "x-user=joe /", "x-user=jim /", "x-user=shadow /", "x-user=shadow /", "x-plan=a /", "x-plan=a /", "x-plan=b /", "/", "/", "/"]
- name: local, by descriptor of the route
  route: {rate_limits: [{actions: [{request_headers: {header_name: x-user, descriptor_key: user}}]}, {actions: [{request_headers: {header_name: x-plan, descriptor_key: plan}}]}]}
  global: {vh_rate_limits: IGNORE, rate_limits: [{actions: [{request_headers: {header_name: x-none, descriptor_key: none}}]}]}
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 6, fill_interval: 36000s}, enable_x_ratelimit_headers: DRAFT_VERSION_03, descriptors: [
    {entries: [{key: user, value: joe}], token_bucket: {max_tokens: 1, fill_interval: 3600s}},
    {entries: [{key: user, value: shadow}], token_bucket: {max_tokens: 1, fill_interval: 3600s}, shadow_mode: true},
    {entries: [{key: plan}], token_bucket: {max_tokens: 1, fill_interval: 3600s}},
    {entries: [{key: cost, value: "1"}], token_bucket: {max_tokens: 10, fill_interval: 3600s}}]}
  requests: ["x-user=joe /", "x-user=joe /", "x-user=jim /", "x-user=shadow /", "x-user=shadow /", "x-plan=a /", "x-plan=a /", "x-plan=b /", "/", "/", "/"]
- name: local, descriptors alone
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 6, fill_interval: 36000s}, enable_x_ratelimit_headers: DRAFT_VERSION_03, descriptors: [
    {entries: [{key: user, value: joe}], token_bucket: {max_tokens: 1, fill_interval: 3600s}},
    {entries: [{key: user, value: shadow}], token_bucket: {max_tokens: 1, fill_interval: 3600s}, shadow_mode: true},
    {entries: [{key: plan}], token_bucket: {max_tokens: 1, fill_interval: 3600s}},
    {entries: [{key: cost, value: "1"}], token_bucket: {max_tokens: 10, fill_interval: 3600s}}], always_consume_default_token_bucket: false, rate_limits: [{actions: [{request_headers: {header_name: x-user, descriptor_key: user}}]}, {actions: [{request_headers: {header_name: x-plan, descriptor_key: plan}}]}]}
  requests: ["x-user=joe /", "x-user=joe /", "/", "x-user=joe x-plan=a /"]
- name: local, with hits
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 6, fill_interval: 36000s}, enable_x_ratelimit_headers: DRAFT_VERSION_03, descriptors: [
    {entries: [{key: user, value: joe}], token_bucket: {max_tokens: 1, fill_interval: 3600s}},
    {entries: [{key: user, value: shadow}], token_bucket: {max_tokens: 1, fill_interval: 3600s}, shadow_mode: true},
    {entries: [{key: plan}], token_bucket: {max_tokens: 1, fill_interval: 3600s}},
    {entries: [{key: cost, value: "1"}], token_bucket: {max_tokens: 10, fill_interval: 3600s}}], always_consume_default_token_bucket: false, rate_limits: [{hits_addend: {format: "%REQ(x-cost)%"}, actions: [{generic_key: {descriptor_key: cost, descriptor_value: "1"}}]}]}
  requests: ["x-cost=7 /", "x-cost=4 /", "x-cost=0 /", "x-cost=3 /", "x-cost=1 /", "x-cost=0 /"]
- name: local, with retry-after
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 2, tokens_per_fill: 1, fill_interval: 36000s}, enable_retry_after_header: true}
  requests: ["/", "/", "/"]
- name: local, what only counts and the bucket for all
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 3, fill_interval: 36000s}, enable_x_ratelimit_headers: DRAFT_VERSION_03, descriptors: [
    {entries: [{key: user, value: shadow}], token_bucket: {max_tokens: 1, fill_interval: 3600s}, shadow_mode: true}],
    rate_limits: [{actions: [{request_headers: {header_name: x-user, descriptor_key: user}}]}]}
  requests: ["x-user=shadow /", "x-user=shadow /", "x-user=shadow /", "x-user=shadow /", "/"]
- name: local, nothing is allowed, whatever descriptors say
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 0, fill_interval: 1s}, always_consume_default_token_bucket: false, enable_retry_after_header: true, enable_x_ratelimit_headers: DRAFT_VERSION_03, descriptors: [
    {entries: [{key: user, value: joe}], token_bucket: {max_tokens: 1, fill_interval: 3600s}}],
    rate_limits: [{actions: [{request_headers: {header_name: x-user, descriptor_key: user}}]}]}
  requests: ["x-user=joe /", "/"]
- name: local, a descriptor that allows nothing
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 3, fill_interval: 3600s}, enable_retry_after_header: true, enable_x_ratelimit_headers: DRAFT_VERSION_03, descriptors: [
    {entries: [{key: user, value: joe}], token_bucket: {max_tokens: 0, fill_interval: 3600s}}],
    rate_limits: [{actions: [{request_headers: {header_name: x-user, descriptor_key: user}}]}]}
  requests: ["x-user=joe /", "/"]
- name: local, for each connection
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 2, fill_interval: 36000s}, local_rate_limit_per_downstream_connection: true, enable_x_ratelimit_headers: DRAFT_VERSION_03}
  requests: ["/", "/", "/"]
- name: with hits that are given back
  global: {rate_limits: [{hits_addend: {number: 2, is_negative_hits: true}, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  requests: ["/"]
- name: headers about one limit
  route: {rate_limits: [{x_ratelimit_option: "OFF", actions: [{generic_key: {descriptor_value: v}}]}, {x_ratelimit_option: DRAFT_VERSION_03, actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {domain: full}
  requests: ["/"]
- name: headers about the other limit
  route: {rate_limits: [{x_ratelimit_option: DRAFT_VERSION_03, actions: [{generic_key: {descriptor_value: v}}]}, {actions: [{generic_key: {descriptor_value: v}}, {request_headers: {header_name: x-id, descriptor_key: id}}]}]}
  global: {domain: full}
  requests: ["/"]
- name: local, headers about descriptors alone
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 100, fill_interval: 36000s},
    descriptors: [{entries: [{key: generic_key, value: v}], token_bucket: {max_tokens: 5, fill_interval: 3600s}}],
    rate_limits: [{x_ratelimit_option: DRAFT_VERSION_03, actions: [{generic_key: {descriptor_value: v}}]}]}
  requests: ["/"]
- name: local, no headers about descriptors
  local: {filter_enabled: {default_value: {numerator: 100}}, filter_enforced: {default_value: {numerator: 100}}, token_bucket: {max_tokens: 100, fill_interval: 36000s}, enable_x_ratelimit_headers: DRAFT_VERSION_03,
    descriptors: [{entries: [{key: generic_key, value: v}], token_bucket: {max_tokens: 5, fill_interval: 3600s}}],
    rate_limits: [{x_ratelimit_option: "OFF", actions: [{generic_key: {descriptor_value: v}}]}]}
  requests: ["/"]
