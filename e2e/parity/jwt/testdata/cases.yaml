# Tokens by name; see token in tokens_test.go.
tokens:
  good: {alg: RS256, claims: '{"iss":"me","sub":"joe","aud":"shop","role":"user","scope":"read write","exp":4102444800}'}
  admin: {alg: RS256, claims: '{"iss":"me","sub":"ann","role":"admin"}'}
  other: {alg: ES256, claims: '{"iss":"you","sub":"eve","role":"admin"}'}
  expired: {alg: RS256, claims: '{"iss":"me","exp":1600000000}'}
  early: {alg: RS256, claims: '{"iss":"me","nbf":4102444800}'}
  never: {alg: RS256, claims: '{"iss":"me","exp":0}'}
  audience: {alg: RS256, claims: '{"iss":"me","aud":["x","https://api.example/"]}'}
  nobody: {alg: RS256, claims: '{"sub":"joe"}'}
  unknown-issuer: {alg: RS256, claims: '{"iss":"x"}'}
  ps: {alg: PS384, claims: '{"iss":"me"}'}
  es: {alg: ES256, claims: '{"iss":"me"}'}
  es5: {alg: ES512, claims: '{"iss":"me"}'}
  ed: {alg: EdDSA, claims: '{"iss":"me"}'}
  hs: {alg: HS256, claims: '{"iss":"me"}'}
  forged: {secret: true, claims: '{"iss":"me","sub":"root"}'}
  critical: {alg: RS256, claims: '{"iss":"me"}', header: {crit: x}}
  null-sub: {alg: RS256, claims: '{"iss":"me","sub":null}'}
  fraction: {alg: RS256, claims: '{"iss":"me","iat":1600000000.5,"exp":4102444800.5}'}
  odd-header: {alg: RS256, claims: '{"iss":"me"}', header: {jwk: x, x5c: x}}
  twice: {alg: RS256, claims: '{"iss":"me","sub":"joe","sub":"root"}'}
  nested-99: {alg: RS256, claims: '{"iss":"me","x":[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]}'}
  nested-40: {alg: RS256, claims: '{"iss":"me","x":[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]]}'}
  values: {alg: RS256, claims: '{"iss":"me","s":"joe","i":7,"big":12345678901234567,"f":-1.5,"b":true,"n":null,"l":["a",1],"o":{"k":"v","a":{"b":"deep"}},"e":"","a.b":{"c":"dotted"}}'}
  line-break: {alg: RS256, claims: '{"iss":"me","sub":"joe\r\nx-injected: 1"}'}
  mislabelled: {says: RS256, claims: '{"iss":"me"}'}
  none: {sections: ['{"alg":"none"}', '{"iss":"me"}', 'x']}
  no-alg: {sections: ['{}', '{"iss":"me"}', 'x']}
  bad-kid: {sections: ['{"alg":"RS256","kid":1}', '{"iss":"me"}', 'x']}
  bad-json: {sections: ['{"alg":"RS256"}', '{"iss":"me"', 'x']}
  list: {sections: ['{"alg":"RS256"}', '["me"]', 'x']}
  bad-iss: {sections: ['{"alg":"RS256"}', '{"iss":1}', 'x']}
  bad-exp: {sections: ['{"alg":"RS256"}', '{"iss":"me","exp":"1"}', 'x']}
  negative: {sections: ['{"alg":"RS256"}', '{"iss":"me","exp":-1}', 'x']}
  bad-aud: {sections: ['{"alg":"RS256"}', '{"iss":"me","aud":{"a":1}}', 'x']}

cases:
# istiod generates this for a RequestAuthentication with one rule.
- name: usual
  filter: &usual
    providers:
      origins-0:
        issuer: me
        local_jwks: {inline_string: "${keys RS256}"}
        payload_in_metadata: payload
        normalize_payload_in_metadata: {space_delimited_claims: [permission, scope]}
        clear_route_cache: true
        claim_to_headers: [{header_name: x-sub, claim_name: sub}]
        forward_payload_header: x-payload
    rules: [{match: {prefix: /}, requires: {requires_any: {requirements: [{provider_name: origins-0}, {allow_missing: {}}]}}}]
    bypass_cors_preflight: true
  requests:
  - GET /
  - "GET / | x-sub: forged"
  - "GET /a?b=c | authorization: Bearer ${good}"
  - "GET / | authorization: Bearer ${admin}"
  - "GET / | authorization: bearer ${good}"
  - "GET / | authorization: Basic Bearer ${good}"
  - "GET / | authorization: Bearer   ${good} x"
  - "GET / | authorization: Bearer ${good}="
  - "GET / | authorization: Bearer ${good}=="
  - "GET / | authorization: Bearer  ${good}"
  - "GET / | authorization: Bearer \"${good}\""
  - "GET / | authorization: Bearer ${good},"
  - "GET /?access_token=${good}%0A"
  - "GET / | authorization: Bearer ${null-sub}"
  - "GET / | authorization: Bearer ${fraction}"
  - "GET / | authorization: Bearer ${odd-header}"
  - "GET / | authorization: Bearer"
  - "GET / | authorization: Bearer !"
  - "GET / | authorization: Basic eDp5"
  - "GET /?access_token=${good}"
  - "GET /?a=b&access%5Ftoken=${good}&c=d"
  - "GET /?z=1%262&access_token=${good}&b=2"
  - "GET /?access_token="
  - "GET /?access_token=${good} | authorization: Bearer ${expired}"
  - "GET /?access_token=${expired} | authorization: Bearer ${good}"
  - "GET /?access_token=${good}=="
  - "GET / | authorization: Bearer ${expired}"
  - "GET /long/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789/0123456789 | authorization: Bearer ${expired}"
  - "POST /a.B/C | content-type: application/grpc | authorization: Bearer ${expired}"
  - "GET / | authorization: Bearer ${early}"
  - "GET / | authorization: Bearer ${unknown-issuer}"
  - "GET / | authorization: Bearer ${nobody}"
  - "GET / | authorization: Bearer ${es}"
  - "GET / | authorization: Bearer ${forged}"
  - "GET / | authorization: Bearer ${none}"
  - "GET / | authorization: Bearer ${no-alg}"
  - "GET / | authorization: Bearer ${bad-kid}"
  - "GET / | authorization: Bearer ${bad-json}"
  - "GET / | authorization: Bearer ${list}"
  - "GET / | authorization: Bearer ${bad-iss}"
  - "GET / | authorization: Bearer ${bad-exp}"
  - "GET / | authorization: Bearer ${negative}"
  - "GET / | authorization: Bearer ${bad-aud}"
  - "GET / | authorization: Bearer a.b"
  - "GET / | authorization: Bearer a.b.c"
  - "GET / | authorization: Bearer ${twice}"
  - "GET / | authorization: Bearer ${nested-40}"
  - "GET / | authorization: Bearer ${nested-99}"
  - "OPTIONS / | origin: http://a | access-control-request-method: GET | authorization: Bearer ${expired}"
  - "OPTIONS / | authorization: Bearer ${expired}"

- name: exp-0
  filter: *usual
  requests: ["GET / | authorization: Bearer ${never}"]
- name: crit
  filter: *usual
  requests: ["GET / | authorization: Bearer ${critical}"]

- name: line-break
  filter: *usual
  requests: ["GET / | authorization: Bearer ${line-break}"]

# istiod generates this for two rules.
- name: two-issuers
  filter:
    providers:
      origins-0: {issuer: me, audiences: [shop, api.example], local_jwks: {inline_string: "${keys RS256}"}, payload_in_metadata: payload, claim_to_headers: [{header_name: x-me, claim_name: sub}]}
      origins-1: {issuer: you, forward: true, from_headers: [{name: x-token}, {name: x-auth, value_prefix: "jwt="}], from_params: [t], from_cookies: [c], local_jwks: {inline_string: "${keys ES256-}"}, payload_in_metadata: payload, clear_route_cache: true, claim_to_headers: [{header_name: x-you, claim_name: sub}]}
    rules:
    - match: {prefix: /}
      requires: {requires_any: {requirements: [{provider_name: origins-0}, {provider_name: origins-1}, {requires_all: {requirements: [
        {requires_any: {requirements: [{provider_name: origins-0}, {allow_missing: {}}]}}, {requires_any: {requirements: [{provider_name: origins-1}, {allow_missing: {}}]}}]}}]}}
  requests:
  - GET /
  - "GET / | authorization: Bearer ${good}"
  - "GET / | authorization: Bearer ${audience}"
  - "GET / | authorization: Bearer ${admin}"
  - "GET / | authorization: Bearer ${other}"
  - "GET / | x-token: ${other}"
  - "GET / | x-token: ${good}"
  - "GET / | x-auth: a=b, jwt=${other}; c"
  - "GET /?t=${other}"
  - "GET / | cookie: a=b; c=${other}"
  - "GET / | cookie: c=${expired}"
  - "GET / | authorization: Bearer ${expired} | x-token: ${other}"
  - "GET / | authorization: Bearer ${good} | x-token: ${expired}"
  - "GET / | authorization: Bearer ${expired} | x-token: ${expired}"

# istiod generates these for a rule with presence REQUIRED, without and with an optional rule.
- name: required
  filter:
    providers: {origins-0: {issuer: me, local_jwks: {inline_string: "${keys RS256}"}, payload_in_metadata: payload}}
    rules: [{match: {prefix: /}, requires: {provider_name: origins-0}}]
    bypass_cors_preflight: true
  requests:
  - GET /
  - "GET / | authorization: Bearer ${good}"
  - "GET / | authorization: Bearer ${other}"
  - "GET / | authorization: Bearer ${expired}"
  - "OPTIONS / | origin: http://a | access-control-request-method: GET"
- name: required-and-optional
  filter:
    providers:
      origins-0: {issuer: me, local_jwks: {inline_string: "${keys RS256}"}, payload_in_metadata: payload}
      origins-1: {issuer: you, from_headers: [{name: x-token}], local_jwks: {inline_string: "${keys ES256}"}, payload_in_metadata: payload}
    rules:
    - match: {prefix: /}
      requires: {requires_all: {requirements: [{provider_name: origins-0}, {requires_any: {requirements: [{provider_name: origins-1}, {allow_missing: {}}]}}]}}
  requests:
  - GET /
  - "GET / | authorization: Bearer ${good}"
  - "GET / | x-token: ${other}"
  - "GET / | authorization: Bearer ${good} | x-token: ${other}"
  - "GET / | authorization: Bearer ${good} | x-token: ${expired}"

# A claim header of a provider whose token is not checked.
- name: not-looked-at
  filter: &two
    providers:
      origins-0: {issuer: me, local_jwks: {inline_string: "${keys RS256}"}}
      origins-1: {issuer: you, local_jwks: {inline_string: "${keys ES256}"}, claim_to_headers: [{header_name: x-you, claim_name: sub}]}
    rules: [{match: {prefix: /}, requires: {requires_any: {requirements: [{provider_name: origins-0}, {provider_name: origins-1}]}}}]
  requests: ["GET / | authorization: Bearer ${good} | x-you: forged"]

- name: forwarded-twice
  filter:
    providers: {p: {issuer: me, forward: true, local_jwks: {inline_string: "${keys RS256}"}}}
    rules: [{match: {prefix: /}, requires: {provider_name: p}}]
  requests:
  - "GET / | authorization: Bearer ${good} | authorization: Bearer ${expired}"
  - "GET /?access_token=${good}&access_token=${expired}"

- name: algorithms
  filter:
    providers: {p: {issuer: me, local_jwks: {inline_string: "${keys RS256- PS384 ES256- ES512 EdDSA HS256}"}}}
    rules: [{match: {prefix: /}, requires: {provider_name: p}}]
  requests:
  - GET /
  - "GET / | authorization: Bearer ${good}"
  - "GET / | authorization: Bearer ${ps}"
  - "GET / | authorization: Bearer ${es}"
  - "GET / | authorization: Bearer ${es5}"
  - "GET / | authorization: Bearer ${ed}"
  - "GET / | authorization: Bearer ${hs}"
  - "GET / | authorization: Bearer ${forged}"

- name: wrong-algorithm
  filter:
    providers: {p: {issuer: me, local_jwks: {inline_string: "${keys ES256-}"}}}
    rules: [{match: {prefix: /}, requires: {provider_name: p}}]
  requests: ["GET / | authorization: Bearer ${mislabelled}"]

- name: claims
  filter:
    providers:
      p:
        issuer: me
        local_jwks: {inline_string: "${keys RS256}"}
        forward_payload_header: x-all
        pad_forward_payload_header: true
        header_in_metadata: header
        claim_to_headers:
        - {header_name: x-s, claim_name: s}
        - {header_name: x-i, claim_name: i}
        - {header_name: x-big, claim_name: big}
        - {header_name: x-f, claim_name: f}
        - {header_name: x-b, claim_name: b}
        - {header_name: x-n, claim_name: "n"}
        - {header_name: x-l, claim_name: l}
        - {header_name: x-o, claim_name: o.a}
        - {header_name: x-deep, claim_name: o.a.b}
        - {header_name: x-e, claim_name: e}
    rules: [{match: {prefix: /}, requires: {provider_name: p}}]
  requests: ["GET / | authorization: Bearer ${values} | x-e: forged"]

- name: limits
  filter:
    providers: {p: {issuer: me, subjects: {prefix: j}, max_lifetime: 3600s, failed_status_in_metadata: failed, local_jwks: {inline_string: "${keys RS256}"}}}
    rules: [{match: {prefix: /}, requires: {provider_name: p}}]
  requests:
  - GET /
  - "GET / | authorization: Bearer ${good}"
  - "GET / | authorization: Bearer ${admin}"
  - "GET / | authorization: Bearer ${expired}"

- name: rules
  filter: &rules
    providers:
      p: {issuer: me, local_jwks: {inline_string: "${keys RS256}"}}
      q: {issuer: you, from_headers: [{name: x-q}], local_jwks: {inline_string: "${keys ES256}"}}
    requirement_map: {both: {requires_all: {requirements: [{provider_name: p}, {provider_name: q}]}}, q: {provider_name: q}}
    rules:
    - match: {path: /health}
    - {match: {prefix: /both}, requirement_name: both}
    - {match: {safe_regex: {regex: "/a+"}}, requires: {provider_and_audiences: {provider_name: p, audiences: [x]}}}
    - {match: {prefix: /h, headers: [{name: x-h, present_match: true}], query_parameters: [{name: k, string_match: {exact: v}}]}, requires: {provider_name: p}}
    - {match: {prefix: /missing}, requires: {allow_missing: {}}}
    - {match: {prefix: /failed}, requires: {allow_missing_or_failed: {}}}
  requests:
  - "GET /health?a | authorization: Bearer x"
  - "GET /both | authorization: Bearer ${good} | x-q: ${other}"
  - "GET /both | authorization: Bearer ${good}"
  - "GET /both | x-q: ${other}"
  - "GET /aaa?b | authorization: Bearer ${good}"
  - "GET /aaa | authorization: Bearer ${audience}"
  - "GET /h?k=v | x-h: 1"
  - "GET /h?k=w | x-h: 1"
  - GET /missing
  - "GET /missing | authorization: Bearer ${good}"
  - "GET /missing | authorization: Bearer ${expired}"
  - "GET /missing | authorization: Bearer ${other}"
  - GET /failed
  - "GET /failed | authorization: Bearer ${expired}"
  - "GET /failed | authorization: Bearer ${expired} | x-q: ${other}"
  - GET /else

- name: by-route
  filter: *rules
  route: {requirement_name: q}
  requests: [GET /health, "GET / | x-q: ${other}"]
- name: wrong-route
  filter: *rules
  route: {requirement_name: x}
  requests: [GET /]
- name: silent
  filter:
    providers: {p: {issuer: me, local_jwks: {inline_string: "${keys RS256}"}}}
    rules: [{match: {prefix: /}, requires: {provider_name: p}}]
    strip_failure_response: true
  requests: [GET /, "GET / | authorization: Bearer ${expired}"]

- name: remote
  filter:
    providers:
      good: {issuer: me, payload_in_metadata: payload, remote_jwks: {http_uri: {uri: "http://keys.example/good/a?b=c", cluster: keys, timeout: 5s}, cache_duration: 300s}}
      garbage: {issuer: me, remote_jwks: {http_uri: {uri: "http://keys.example/garbage", cluster: keys, timeout: 5s}}}
      none: {issuer: me, remote_jwks: {http_uri: {uri: "http://keys.example/none", cluster: keys, timeout: 5s}}}
      empty: {issuer: me, remote_jwks: {http_uri: {uri: "http://keys.example/empty", cluster: keys, timeout: 5s}}}
      absent: {issuer: me, remote_jwks: {http_uri: {uri: "http://keys.example/absent", cluster: keys, timeout: 5s}}}
      slow: {issuer: me, remote_jwks: {http_uri: {uri: "http://keys.example/slow", cluster: keys, timeout: 0.3s}}}
      closed: {issuer: me, remote_jwks: {http_uri: {uri: "http://keys.example/good", cluster: closed, timeout: 5s}}}
      nowhere: {issuer: me, remote_jwks: {http_uri: {uri: "http://keys.example/good", cluster: nowhere, timeout: 5s}}}
    rules:
    - {match: {prefix: /good}, requires: {provider_name: good}}
    - {match: {prefix: /garbage}, requires: {provider_name: garbage}}
    - {match: {prefix: /none}, requires: {provider_name: none}}
    - {match: {prefix: /empty}, requires: {provider_name: empty}}
    - {match: {prefix: /absent}, requires: {provider_name: absent}}
    - {match: {prefix: /slow}, requires: {provider_name: slow}}
    - {match: {prefix: /closed}, requires: {provider_name: closed}}
    - {match: {prefix: /nowhere}, requires: {provider_name: nowhere}}
  requests:
  - "GET /good | authorization: Bearer ${good}"
  - "GET /good | authorization: Bearer ${es}"
  - "GET /good | authorization: Bearer ${ps}"
  - "GET /good | authorization: Bearer ${expired}"
  - "GET /garbage | authorization: Bearer ${good}"
  - "GET /none | authorization: Bearer ${good}"
  - "GET /empty | authorization: Bearer ${good}"
  - "GET /absent | authorization: Bearer ${good}"
  - "GET /slow | authorization: Bearer ${good}"
  - "GET /closed | authorization: Bearer ${good}"
  - "GET /nowhere | authorization: Bearer ${good}"
