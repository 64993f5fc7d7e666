# The server's certificate is for example.com, *.example.com, 127.0.0.1 and ::1. Each case is a
# cluster. "options" is its upstream_http_protocol_options, "tls" is added to its TLS context, and
# "validation" to the validation_context. The cluster trusts the server's certificate unless
# "untrusted" is set. Requests have the form "host header=value …".
cases:
- name: automatic # what istiod sends for mode SIMPLE
  options: {auto_sni: true, auto_san_validation: true}
  requests: &hosts
  - api.example.com
  - other.example.com
  - api.example.com
  - API.Example.com
  - api.example.com:8443
  - example.com
  - a.b.example.com
  - example.org
  - localhost
  - 127.0.0.1
  - 127.0.0.1:8443
  - 127.0.0.2
  - "[::1]"
  - "[::1]:8443"
- name: automatic-http2
  http2: true
  options: {auto_sni: true, auto_san_validation: true}
  requests: *hosts
- name: only-sni # insecureSkipVerify
  options: {auto_sni: true}
  untrusted: true
  requests: *hosts
- name: nothing-automatic
  tls: {sni: fixed.example.com}
  requests: [api.example.com, example.org]
- name: names-of-the-rule # sni and subjectAltNames
  tls: {sni: fixed.example.com}
  validation: {match_typed_subject_alt_names: [{san_type: DNS, matcher: {exact: example.com}}]}
  requests: [api.example.com, example.org]
- name: other-names-of-the-rule
  options: {auto_sni: true}
  validation: {match_typed_subject_alt_names: [{san_type: DNS, matcher: {exact: example.org}}]}
  requests: [api.example.com, example.org]
- name: by-header
  options: {auto_sni: true, auto_san_validation: true, override_auto_sni_header: x-name}
  requests: [example.org x-name=api.example.com, example.org x-name=API.example.com:80, api.example.com x-name=example.org, api.example.com x-name=, api.example.com]
- name: rewritten
  rewrite: new.example.com
  options: {auto_sni: true, auto_san_validation: true}
  requests: [api.example.com, example.org]
- name: endpoint
  hostname: endpoint.example.com
  tls: {auto_host_sni: true, auto_sni_san_validation: true}
  requests: [api.example.com, example.org]
