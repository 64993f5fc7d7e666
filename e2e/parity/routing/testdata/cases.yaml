# Connection manager settings. See setting in envoy_test.go.
- name: istiod
  cases:
  - name: exact
    match: {prefix: /, headers: [{name: x-a, string_match: {exact: admin}}]}
    requests: &lines [/, x-a=admin /, x-a=user /, x-a=user x-a=admin /, x-a=admin x-a=user /, "x-a=user,admin /", x-a=3 x-a=9 /, x-a=9 x-a=x /]
  - name: exact, inverted
    match: {prefix: /, headers: [{name: x-a, string_match: {exact: admin}, invert_match: true}]}
    requests: *lines
  - name: contains, inverted, missing is empty
    match: {prefix: /, headers: [{name: x-a, string_match: {contains: dm}, invert_match: true, treat_missing_header_as_empty: true}]}
    requests: *lines
  - name: prefix
    match: {prefix: /, headers: [{name: x-a, string_match: {prefix: ad}}]}
    requests: *lines
  - name: expression
    match: {prefix: /, headers: [{name: x-a, string_match: {safe_regex: {regex: "user,admin"}}}]}
    requests: *lines
  - name: range
    match: {prefix: /, headers: [{name: x-a, range_match: {start: 1, end: 5}}]}
    requests: *lines
  - name: range, inverted
    match: {prefix: /, headers: [{name: x-a, range_match: {start: 1, end: 5}, invert_match: true}]}
    requests: *lines
  - name: one line
    match: {prefix: /, headers: [{name: referer, string_match: {exact: "a,b"}}]}
    requests: [referer=a referer=b /, referer=a /, "referer=a,b /"]
  - name: one line, inverted
    match: {prefix: /, headers: [{name: referer, string_match: {exact: a}, invert_match: true}]}
    requests: [referer=a referer=b /, referer=a /]
  - name: client
    match: {prefix: /}
    requests: &clients
    - /
    - x-forwarded-for=192.0.2.1 /
    - x-forwarded-for=192.0.2.1,_10.0.0.2 /
    - x-forwarded-for=192.0.2.1 x-forwarded-for=192.0.2.2,198.51.100.3 /
    - x-forwarded-for=192.0.2.1,bad /
    - x-forwarded-for=192.0.2.1:80 /
    - x-forwarded-for=2001:db8::1 /
    - x-forwarded-for=::ffff:192.0.2.1 /
    - x-forwarded-for=192.0.2.1, /
    - x-envoy-external-address=192.0.2.9 x-forwarded-proto=https /
- name: edge
  manager: {use_remote_address: true, xff_num_trusted_hops: 1, skip_xff_append: true}
  routes: {ignore_path_parameters_in_path_matching: true}
  deny: [/hello, /x/y]
  cases:
  - name: path
    match: {path: /a/b}
    rewrite: /z
    requests: &paths [/a/b, "/a;1/b", "/a/b;2", "/a;1/b;2?q=;", "/a/b;x/c", "/a/;x/b", "/a%3bx/b", "/a;x%2fy/b", "/a/.;x/b", "/hello", "/hello;x=1", "/x;1/y;2", "/x;1/y/z", "/c/..;/hello"]
  - name: prefix
    match: {prefix: /a/b}
    rewrite: /z
    requests: *paths
  - name: expression
    match: {safe_regex: {regex: "/a/b"}}
    requests: *paths
  - name: client
    match: {prefix: /}
    requests: *clients
- name: front
  manager: {use_remote_address: true, skip_xff_append: true, preserve_external_request_id: true}
  cases:
  - name: client
    match: {prefix: /}
    requests: *clients
