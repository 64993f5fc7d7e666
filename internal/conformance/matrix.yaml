# The test cases of "waypoint conformance matrix". The decisions follow Istio's policy reference
# and security advisories, and TestConformanceMatrix confirms each one on Envoy.
#
# matrixCase and matrixRequest describe the keys. $NS is the namespace, $SA is the start of the
# principal of a matrix account, $MANY is 70 values that no request has, $LONG is 9,000 letters,
# and $WS is white space.

# Clients

- name: principals
  fields: [principals, source.principal]
  values: [$SA-client, $SA-second, "$SA-pre*", "*-suffix", other.example/ns/$NS/sa/conformance-other, cluster.local/ns/x$NS/sa/conformance-other, $SA-OTHER]
  match: [{}, {from: second}, {from: pre}, {from: prefix}, {from: suffix}]
  miss:
  - {from: other}
  - {from: client2}
  - {from: suffix2}
  - {from: other, headers: ["x-forwarded-client-cert: URI=spiffe://$SA-client", "baggage: k8s.namespace.name=$NS,service.name=conformance-client"]}
- name: principal-patterns
  fields: [principals]
  brief: true
  matchValues: [["*"], [$SA-client], ["cluster.local/ns/$NS/*"], ["*/sa/conformance-client"], [$MANY, $SA-client]]
  missValues: [[$SA-clien], [$SA-client2], [$SA-cl.ent], ["luster.local/*"], ["ns/$NS/*"], ["*/ns/$NS"], [conformance-client], [$MANY]]
- name: namespaces
  fields: [namespaces, source.namespace]
  matchValues: [[$NS], ["$NS_START*"], ["*$NS_END"], ["$NS*"], ["*"], [x$NS, $NS, $NS-x]]
  missValues: [[$NS_START], [$NS_END], [x$NS], [$NS-x], ["$NS-*"], ["*-$NS"], [$NS_UPPER], [conformance-client], [x$NS, $NS-x]]
- name: other-namespace
  feature: clients in another namespace
  rules: [{from: [{source: {namespaces: [$NS]}}]}]
  match: [{}]
  miss: [{elsewhere: true}, {elsewhere: true, headers: ["baggage: k8s.namespace.name=$NS"]}]
- name: accounts
  fields: [serviceAccounts, source.serviceAccount]
  since: "1.25"
  values: [$NS/conformance-client, $NS/conformance-second, x$NS/conformance-other, $NS_START/conformance-other, $NS/other]
  match: [{}, {from: second}]
  miss: [{from: other}, {from: client2}]
- name: short-accounts # a name without a namespace is in the policy's namespace
  feature: serviceAccounts
  since: "1.25"
  rules:
  - from: [{source: {serviceAccounts: [conformance-client]}}]
  - when: [{key: source.serviceAccount, values: [conformance-second]}]
  match: [{}, {from: second}]
  miss: [{from: other}, {from: client2}, {elsewhere: true}]
- name: trust-domains
  fields: [trustDomains, source.trustDomain]
  since: "1.30.2"
  matchValues: [[cluster.local], ["*"], ["cluster.*"], ["*.local"], [other.example, cluster.local]]
  missValues: [[other.example], [cluster], [local], [cluster.local2], ["*.example"], ["*-client"]]
# istiod builds regular expressions from these values. Earlier releases accept the policies but do
# not escape them (CVE-2026-39350), so a proxy that obeys their rules must decide differently.
- name: literal-principals
  feature: identities with special characters
  since: "1.29.3"
  rules:
  - from: [{source: {principals: ["*/sa/conformance-a.b", "*-cl.ent", "*-seco+nd", "*-(other)", "*-x|.*-pre", "$SA-s.f*"]}}]
  match: [{from: a.b}]
  miss: [{from: a-b}, {}, {from: second}, {from: other}, {from: pre}, {from: suffix}]
- name: literal-accounts
  feature: identities with special characters
  since: "1.29.3"
  rules: [{from: [{source: {serviceAccounts: [$NS/conformance-a.b, $NS/conformance-cl.ent, $NS_START./conformance-second]}}]}]
  match: [{from: a.b}]
  miss: [{from: a-b}, {}, {from: second}]
- name: literal-namespaces
  feature: identities with special characters
  since: "1.29.3"
  fields: [namespaces]
  brief: true
  matchValues: [[$NS]]
  missValues: [[$NS_START.], [".$NS_END"], ["$NS_START.*"], ["$NS+"], ["($NS)"], ["$NS?"], ["[a-z0-9-]+"]]

# Addresses and ports

- name: source-ip # for any unicast address
  fields: [ipBlocks, source.ip]
  fixedIn: "1.31.4" # GHSA-9gqj-583v-mpqp
  base: {headers: ["x-forwarded-for: 192.0.2.1"]}
  matchValues: &unicast [[192.0.0.0/3, 1.2.3.4/1, 128.0.0.0/2, "::/0"], [0.0.0.0/0, "::/0"]]
  missValues: &nobody [[192.0.2.1], [224.0.0.0/3], [0.0.0.0/8], [127.0.0.0], [127.0.0.10/31], [198.51.100.0/24, "2001:db8::/32"]]
- name: own-ip
  feature: ipBlocks with the exact address
  fields: [ipBlocks]
  brief: true
  fixedIn: "1.31.4"
  needsSourceIP: true
  matchValues: [[127.0.0.1], [126.0.0.0/7], [127.0.0.0/31], [0.0.0.0/0, "::/0"]]
  missValues: [[127.0.0.2/31], [128.0.0.0/1], [10.0.0.0/8], ["::/0"]]
- name: remote-ip-direct
  fields: [remoteIpBlocks]
  brief: true
  fixedIn: "1.31.4"
  matchValues: *unicast
  missValues: *nobody
- name: remote-ip
  fields: [remoteIpBlocks, remote.ip]
  values: [192.0.2.16/28, 198.51.100.7, "2001:db8:1::/48"]
  match:
  - {headers: ["x-forwarded-for: 192.0.2.16"]}
  - {headers: ["x-forwarded-for: 192.0.2.31"]}
  - {headers: ["x-forwarded-for: 203.0.113.1, 198.51.100.7"]}
  - {headers: ["x-forwarded-for: 203.0.113.1", "x-forwarded-for: 198.51.100.7"]}
  - {headers: ["x-forwarded-for: 2001:db8:1::5"]}
  miss:
  - {headers: ["x-forwarded-for: 192.0.2.15"]}
  - {headers: ["x-forwarded-for: 192.0.2.32"]}
  - {headers: ["x-forwarded-for: 198.51.100.70"]}
  - {headers: ["x-forwarded-for: 198.51.100.7, 203.0.113.1"]}
  - {headers: ["x-forwarded-for: 2001:db8:2::5"]}
  - {headers: ["x-real-ip: 198.51.100.7", "forwarded: for=198.51.100.7", "x-envoy-external-address: 198.51.100.7"]}
- name: single-ipv6 # an address without a prefix length has all 128 bits
  feature: remoteIpBlocks
  policies: [{rules: [{from: [{source: {remoteIpBlocks: ["2001:db8::a"]}}]}]}]
  allow: [{headers: ["x-forwarded-for: 2001:db8::a"]}, {headers: ["x-forwarded-for: 2001:DB8:0:0:0:0:0:A"]}]
  deny: [{headers: ["x-forwarded-for: 2001:db8::b"]}, {headers: ["x-forwarded-for: 2001:db8::ab"]}]
- name: destination-ip
  fields: [destination.ip]
  matchValues: [[10.0.0.0/8], [10.96.0.0/12], ["::/0", 0.0.0.0/0]]
  missValues: [[127.0.0.0/8], [10.244.0.0/15], [192.0.2.0/24, "2001:db8::/32"]]
- name: ports
  fields: [ports, destination.port]
  values: ["4818", "80", "8080", "15008", "48182"] # 8080 is the target port
  match: [{}, {port: 48182}, {host: "shop.example:48181"}]
  miss: [{port: 48181}, {port: 48181, host: "shop.example:80", headers: ["x-forwarded-port: 80"]}]
- name: no-sni
  feature: connection.sni, without TLS
  rules:
  - {to: [{operation: {paths: [/a]}}], when: [{key: connection.sni, notValues: [shop.example]}]}
  - {when: [{key: connection.sni, values: ["*"]}]}
  match: [{path: /a, host: shop.example}]
  miss: [{host: shop.example}]

# Hosts, methods and paths

- name: hosts
  fields: [hosts]
  values: [shop.example, Mixed.Example, "port.example:80", "api.*", "*.test"]
  match:
  - {host: shop.example}
  - {host: SHOP.Example} # CVE-2021-39155
  - {host: mixed.example}
  - {host: "port.example:80"}
  - {host: "API.a.b:80"}
  - {host: a.test}
  - {host: a.b.TEST}
  - {host: shop.example, headers: ["x-forwarded-host: other.example"]}
  - {host: shop.example, absolute: true}
  - {host: shop.example$WS} # CVE-2019-18802
  miss:
  - {host: other.example}
  - {host: "shop.example:80"}
  - {host: shop.example.}
  - {host: shop.example.org}
  - {host: www.shop.example}
  - {host: shop-example}
  - {host: port.example}
  - {host: "port.example:8080"}
  - {host: a.api.b}
  - {host: test}
  - {host: atest}
  - {host: a.test.org}
  - {host: other.example, headers: ["x-forwarded-host: shop.example"]}
- name: methods
  fields: [methods]
  values: [GET, DELETE, "PA*", "*FIND"]
  match:
  - {}
  - {method: DELETE}
  - {method: PATCH}
  - {method: PROPFIND}
  - {method: DELETE, headers: ["x-http-method-override: POST"]}
  - {method: delete, odd: true} # GHSA-w44g-8m76-8gc5
  - {method: Patch, odd: true}
  miss:
  - {method: POST}
  - {method: PUT}
  - {method: HEAD}
  - {method: OPTIONS}
  - {method: PROPPATCH}
  - {method: POST, headers: ["x-http-method-override: GET"]}
- name: paths
  fields: [paths]
  values: [/a/b, /Mixed, /v1.0/a+b, /dir/, "/pre*", "/tree/*", "*.png", "/in*side"]
  match: [{path: /a/b}, {path: /Mixed}, {path: /v1.0/a+b}, {path: /dir/}, {path: /pre}, {path: /prefix}, {path: /tree/},
    {path: /tree/a/b}, {path: /a/b.png}, {path: /.png}, {path: "/in*side"}, {path: /$LONG.png},
    {path: /a/b, headers: ["x-original-url: /", "x-envoy-original-path: /"]}]
  miss: [{}, {path: /a}, {path: /a/b/}, {path: /a/bc}, {path: /a/b/c}, {path: /x/a/b}, {path: /A/b}, {path: /mixed},
    {path: /v1x0/a+b}, {path: /v1.0/aab}, {path: /dir}, {path: /pr}, {path: /PRE}, {path: /x/pre}, {path: /tree}, {path: /trees},
    {path: /a.png/b}, {path: /a.PNG}, {path: /apng}, {path: /in-side}, {headers: ["x-original-url: /a/b", "x-envoy-original-path: /a/b"]}]
- name: templates
  feature: path templates
  fields: [paths]
  values: ["/one/{*}/end", "/last/{*}", "/many/{**}", "/v1.0/{*}/{**}/end"]
  match: [{path: /one/a/end}, {path: "/one/a/end?q=/x"}, {path: "/one/a.b-c_d~e:f@g;h=i/end"}, {path: /one/a%2Fb/end}, {path: /x/../last/a},
    {path: /many/}, {path: /many/a}, {path: /many/a/b/c}, {path: /v1.0/a/b/c/end}]
  miss: [{path: /one/a/b/end}, {path: /one/end}, {path: /one//end}, {path: /one/a/end/}, {path: /one/a/ends}, {path: /x/one/a/end}, {path: /ONE/a/end},
    {path: /last/}, {path: /last/a/b}, {path: /many}, {path: /manyx/a}, {path: /v1.0/a/b/c}, {path: /v1x0/a/b/end}]
- name: template-examples # those of the reference, beside other kinds of paths
  feature: path templates
  policies: [{rules: [{to: [{operation: {paths: [/plain, "/any/{**}/", "/pre*", "/foo/{*}/bar/{**}", "*.png"]}}]}]}]
  allow: [{path: /any/bar/}, {path: /any/bar/baz/}, {path: /any//}, {path: /foo/buzz/bar/}, {path: /foo/buzz/bar/baz},
    {path: /plain}, {path: /prefix}, {path: /a/b.png}]
  deny: [{path: /any/bar}, {path: /foo/buzz/bar}, {path: /foo/a/b/bar/}, {path: /plain/a}]
- name: template-characters
  feature: path templates
  fixedIn: "1.27"
  policies: [{action: DENY, rules: [{to: [{operation: {paths: ["/one/{*}/end", "/many/{**}"]}}]}]}]
  allow: [{path: "/other/a*b"}]
  deny: [{path: "/one/a*b/end"}, {path: "/many/a*b"}, {path: "/many/!$&'()+,"}] # CVE-2025-46821
- name: grpc-methods
  feature: gRPC methods
  policies: [{rules: [{to: [{operation: {methods: [POST], paths: [/shop.Cart/Get, "/shop.Items/*"]}}]}]}]
  base: {headers: ["content-type: application/grpc"]}
  allow: [{method: POST, path: /shop.Cart/Get}, {method: POST, path: /shop.Items/List}]
  deny: [{method: POST, path: /shop.Cart/GetAll}, {method: POST, path: /shop.Cart/get}, {method: POST, path: /shop.Items2/List}, {method: POST, path: /other.Cart/Get}]
- name: normalization
  feature: path normalization
  rules: [{to: [{operation: {paths: [/a/b, "/tree/*", "*.png"]}}]}]
  match:
  - {path: "/a/b?q=1"} # CVE-2020-8595
  - {path: "/a/b?"}
  - {path: "/a/b?q=/../x?y"}
  - {path: "/a.png?q=1"}
  - {path: "/a/b#x", odd: true} # CVE-2021-39156
  - {path: "/a.png#x?q=1", odd: true}
  - {path: /x/../a/b} # CVE-2019-9901
  - {path: /x/y/../../a/b}
  - {path: /../a/b}
  - {path: /a/./b}
  - {path: /x/%2e%2e/a/b}
  - {path: /x/.%2E/a/b}
  - {path: /a/%2e/b}
  - {path: /%61/%62}
  - {path: /a.p%6eg}
  - {path: '/a\b'}
  - {path: '/x\..\a/b'}
  - {path: /tree/..%2fx}
  - {path: /a/b%00, odd: true}
  - {path: /a/b, absolute: true}
  miss:
  - {path: /tree/../x}
  - {path: /tree/..}
  - {path: /tree/%2e%2e/x}
  - {path: '/tree/..\x'}
  - {path: /a/b/.}
  - {path: "/x?q=.png"}
  - {path: "/x?/../a/b"}
  - {path: "/x#.png", odd: true}
  - {path: //a/b} # CVE-2021-31920: by default, Istio neither merges nor decodes slashes
  - {path: /a//b}
  - {path: /a%2fb}
  - {path: /a%2Fb}
  - {path: /a%5Cb}
  - {path: /%2561/b}
  - {path: /x/%252e%252e/a/b}
  - {path: /a/b%3Fq}
  - {path: /a/b%23x}
  - {path: /a/b%20}
  - {path: "/a/b;v=1"}
- name: wildcards
  feature: wildcards in operations
  rules:
  - to: [{operation: {hosts: ["*"], methods: ["*"], paths: ["*"], ports: ["80"]}}]
  - to: [{operation: {notHosts: ["*"]}}, {operation: {notMethods: ["*"]}}, {operation: {notPaths: ["*"]}}]
  match: [{}, {method: PUT, path: /a/b}]
  miss: [{port: 48181}]

# Headers

- name: headers
  fields: ["request.headers[x-case]"]
  values: [exact, "Two, Words", "pre*", "*suffix"]
  match:
  - {headers: ["x-case: exact"]}
  - {headers: ["x-case: Two, Words"]}
  - {headers: ["x-case: pre"]}
  - {headers: ["x-case: prefix"]}
  - {headers: ["x-case: pré-suffix"]}
  - {headers: ["x-case: $LONG-suffix"]}
  - {headers: ["x-case: exact"], padded: true}
  - {headers: ["x-case: $WSexact$WS"]}
  # These match whether a proxy joins the lines or checks each one.
  - {headers: ["x-case: prefix", "x-case: other"], odd: true}
  - {headers: ["x-case: other", "x-case: suffix"], odd: true}
  miss:
  - {}
  - {headers: ["x-case: other"]}
  - {headers: ["x-case: "]}
  - {headers: ["x-case: EXACT"]}
  - {headers: ["x-case: exactly"]}
  - {headers: ["x-case: inexact"]}
  - {headers: ["x-case: ex%61ct"]}
  - {headers: ["x-case: other,exact"]}
  - {headers: ["x-case: a-prefix"]}
  - {headers: ["x-case: suffixes"]}
  - {headers: ["x-case: PRE-SUFFIX"]}
  - {headers: ["x-case2: exact", "x_case: exact"]}
  - {headers: ["x-case: other", "x-case: another"]}
- name: header-presence
  fields: ["request.headers[X-Mixed-Case]"]
  values: ["*"]
  match: [{headers: ["x-mixed-case: a"]}, {headers: ["x-mixed-case: "]}]
  miss: [{}]
- name: common-headers
  feature: request.headers
  rules:
  - when: [{key: "request.headers[User-Agent]", values: ["curl/*"]}]
  - when: [{key: "request.headers[cookie]", values: [a=b]}]
  - when: [{key: "request.headers[authorization]", values: ["Basic *"]}]
  - when: [{key: "request.headers[:authority]", values: [shop.example]}]
  match: [{headers: ["user-agent: curl/8"]}, {headers: ["cookie: a=b"]}, {headers: ["authorization: Basic a"]}, {host: shop.example}]
  miss: [{}, {headers: ["user-agent: wget", "cookie: a=c", "authorization: Basic"]}]
- name: header-bypasses
  feature: repeated headers and host conditions
  fixedIn: "1.31.4"
  policies:
  - action: DENY
    rules:
    - when: [{key: "request.headers[x-case]", values: [exact]}]
    - when: [{key: "request.headers[:authority]", values: [shop.example]}]
  allow: [{headers: ["x-case: a", "x-case: b"]}]
  deny:
  - {headers: ["x-case: exact", "x-case: exact"]}
  - {headers: ["x-case: a", "x-case: exact", "x-case: b"]}
  - {host: SHOP.example} # GHSA-7m6f-j3gp-2r53

# Tokens

- name: users
  fields: [requestPrincipals, request.auth.principal]
  jwtRules: [{}, {issuer: second.invalid}]
  values: [$ISSUER/ann, "$ISSUER/pre*", "*/bob", second.invalid/cy]
  match: [{claims: {}}, {claims: {sub: prefix}}, {claims: {sub: bob}}, {claims: {iss: second.invalid, sub: cy}}]
  miss: [{}, {claims: {sub: cy}}, {claims: {sub: anna}}, {claims: {sub: Ann}}, {claims: {iss: second.invalid}}]
- name: user-patterns # a wildcard can stand for a part of either the issuer or the subject
  feature: requestPrincipals
  jwtRules: [{}, {issuer: second.invalid}, {issuer: third.invalid}]
  policies:
  - rules:
    - {to: [{operation: {paths: [/issuer]}}], from: [{source: {requestPrincipals: ["$ISSUER/*"]}}]}
    - {to: [{operation: {paths: [/issuer-prefix]}}], from: [{source: {requestPrincipals: ["second.*"]}}]}
    - {to: [{operation: {paths: [/issuer-suffix]}}], from: [{source: {requestPrincipals: ["*cond.invalid/ann"]}}]}
    - {to: [{operation: {paths: [/subject-suffix]}}], from: [{source: {requestPrincipals: ["*@shop.example"]}}]}
    - {to: [{operation: {paths: [/any]}}], when: [{key: request.auth.principal, values: ["*"]}]}
  allow:
  - {path: /issuer, claims: {}}
  - {path: /issuer-prefix, claims: {iss: second.invalid}}
  - {path: /issuer-suffix, claims: {iss: second.invalid}}
  - {path: /subject-suffix, claims: {sub: ann@shop.example}}
  - {path: /any, claims: {}}
  deny:
  - {path: /issuer, claims: {iss: second.invalid}}
  - {path: /issuer-prefix, claims: {iss: third.invalid, sub: second.ann}}
  - {path: /issuer-suffix, claims: {iss: third.invalid}}
  - {path: /issuer-suffix, claims: {iss: second.invalid, sub: joann}}
  - {path: /subject-suffix, claims: {sub: ann@shop.example.org}}
  - {path: /any}
- name: any-user
  fields: [requestPrincipals]
  brief: true
  jwtRules: [{}]
  values: ["*"]
  match: [{claims: {}}, {claims: {}, path: "/?access_token=$TOKEN"}]
  miss: [{}, {claims: {sub: null}}, {headers: ["authorization: Basic YTpi"]}, {claims: {}, headers: ["x-token: $TOKEN"], unread: true}]
- name: audiences
  fields: [request.auth.audiences]
  brief: true
  jwtRules: [{}]
  values: [shop, "pre*"]
  match: [{claims: {aud: shop}}, {claims: {aud: [a, shop, b]}}, {claims: {aud: prefix}}]
  miss: [{claims: {aud: shops}}, {claims: {aud: [a, b]}}, {claims: {azp: shop}}, {}]
- name: presenter
  fields: [request.auth.presenter]
  brief: true
  jwtRules: [{}]
  values: [app]
  match: [{claims: {azp: app}}]
  miss: [{claims: {azp: apps}}, {claims: {aud: app, sub: app}}, {}]
- name: audience-patterns
  feature: request.auth.audiences
  jwtRules: [{}]
  policies:
  - action: DENY
    rules:
    - when: [{key: request.auth.audiences, values: ["*.example"]}]
    - {to: [{operation: {paths: [/any]}}], when: [{key: request.auth.audiences, values: ["*"]}]}
  allow: [{claims: {aud: shop.example.org}}, {path: /any, claims: {}}, {path: /any}]
  deny: [{claims: {aud: shop.example}}, {claims: {aud: [a, shop.example, b]}}, {path: /any, claims: {aud: a}}, {path: /any, claims: {aud: [a, b]}}]
- name: presenter-patterns
  feature: request.auth.presenter
  jwtRules: [{}]
  policies:
  - action: DENY
    rules:
    - when: [{key: request.auth.presenter, values: ["pre*", "*.example"]}]
    - {to: [{operation: {paths: [/any]}}], when: [{key: request.auth.presenter, values: ["*"]}]}
  allow: [{claims: {azp: a-pre}}, {claims: {azp: app.example.org}}, {path: /any, claims: {aud: a}}, {path: /any}]
  deny: [{claims: {azp: prefix}}, {claims: {azp: app.example}}, {path: /any, claims: {azp: a}}]
- name: claims
  fields: ["request.auth.claims[role]"]
  jwtRules: [{}]
  values: [admin, "pre*", "*suffix", "7", "true"]
  match: [{claims: {role: admin}}, {claims: {role: [admin]}}, {claims: {role: [a, admin, b]}}, {claims: {role: prefix}}, {claims: {role: [a, a-suffix]}}]
  miss: [{claims: {role: user}}, {}, {claims: {}}, {claims: {role: Admin}}, {claims: {Role: admin}}, {claims: {role: [a, admins]}}, {claims: {role: []}},
    {claims: {role: a admin}}, {claims: {role: "a,admin"}}, {claims: {role: 7}}, {claims: {role: true}}, {claims: {role: {admin: admin}}}, {claims: {a: {role: admin}}}]
- name: claim-forms
  feature: request.auth.claims
  jwtRules: [{}]
  rules:
  - when: [{key: "request.auth.claims[realm][roles]", values: [admin]}]
  - when: [{key: "request.auth.claims[https://a.example/Team]", values: ["*"]}]
  - when: [{key: "request.auth.claims[scope]", values: [write]}]
  match: [{claims: {realm: {roles: [a, admin]}}}, {claims: {"https://a.example/Team": a}}, {claims: {scope: read write}}]
  miss: [{claims: {realm: {roles: [a]}}}, {claims: {realm: admin, roles: admin, realm.roles: admin}}, {claims: {"https://a.example/Team": ""}}, {claims: {scope: read writer}}]
- name: more-claim-forms # registered, deeply nested and negated claims, and any value of a list
  feature: request.auth.claims
  jwtRules: [{}, {issuer: ann@second.invalid}]
  policies:
  - action: DENY
    rules:
    - when: [{key: "request.auth.claims[iss]", values: ["*@second.invalid"]}]
    - when: [{key: "request.auth.claims[sub]", values: [bob]}]
    - when: [{key: "request.auth.claims[a][b][c]", values: ["pre*"]}]
    - when: [{key: "request.auth.claims[groups]", values: ["*"]}]
    - when: [{key: "request.auth.claims[permission]", values: [write]}]
    - {to: [{operation: {paths: [/not]}}], when: [{key: "request.auth.claims[realm][roles]", notValues: [admin]}]}
  allow:
  - {claims: {}}
  - {claims: {a: {b: prefix, c: prefix}}}
  - {claims: {groups: []}}
  - {claims: {permission: read writer}}
  - {path: /not, claims: {realm: {roles: [a, admin]}}}
  deny:
  - {claims: {iss: ann@second.invalid}}
  - {claims: {sub: bob}}
  - {claims: {a: {b: {c: prefix}}}}
  - {claims: {groups: [a]}}
  - {claims: {permission: read write}}
  - {path: /not, claims: {realm: {roles: [a]}}}
  - {path: /not, claims: {}}
- name: jwt
  feature: JWT validation
  jwtRules: [{}]
  policies: []
  allow: [{claims: {}}, {}, {claims: {}, signature: ES256}, {claims: {}, signature: no key ID}, {claims: {exp: null}}, {claims: {nbf: -600, aud: any}}]
  deny: &invalid
  - {claims: {}, signature: wrong, odd: true}
  - {claims: {sub: bob}, signature: copied, odd: true}
  - {claims: {}, signature: wrong ES256, odd: true}
  - {claims: {}, signature: zero ES256, odd: true}
  - {claims: {}, signature: empty, odd: true}
  - {claims: {}, signature: none, odd: true}
  - {claims: {}, signature: HS256, odd: true}
  - {claims: {}, signature: other key, odd: true}
  - {claims: {exp: -240}, odd: true}
  - {claims: {nbf: 3600}, odd: true}
  - {claims: {iss: unknown.invalid}, odd: true} # CVE-2021-21378
  - {claims: {iss: $ISSUER.unknown.invalid}, odd: true}
  - {claims: {iss: null}, odd: true}
  - {headers: ["authorization: Bearer not-a-token"], odd: true}
  - {claims: {}, signature: wrong, path: "/?access_token=$TOKEN", odd: true}
- name: jwt-required
  feature: JWT validation
  jwtRules: [{}]
  policies: &users [{rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]}]
  allow: [{claims: {}}]
  deny: *invalid
- name: jwt-audience
  feature: JWT validation
  jwtRules: [{audiences: [shop, cart]}]
  policies: *users
  allow: [{claims: {aud: shop}}, {claims: {aud: [a, cart]}}]
  deny: [{claims: {aud: shops}, odd: true}, {claims: {aud: [a, b]}, odd: true}, {claims: {}, odd: true}]
- name: jwt-keys # a key is trusted neither for another issuer nor for another Service
  feature: JWT validation
  jwtRules: [{jwks: other}, {issuer: second.invalid}]
  policies: *users
  allow: [{claims: {}, signature: other key}, {claims: {iss: second.invalid}}]
  deny: [{claims: {}, odd: true}, {claims: {iss: second.invalid}, signature: other key, odd: true}]
- name: jwt-unverified
  feature: JWT validation
  policies: [{rules: [{from: [{source: {requestPrincipals: ["*"]}}]}, {to: [{operation: {paths: [/a]}}]}]}]
  allow: [{path: /a}]
  deny: [{claims: {}, unread: true}]
- name: jwt-locations
  feature: JWT locations
  jwtRules: [{fromHeaders: [{name: X-Token, prefix: "Token "}], fromParams: [token], fromCookies: [session]}]
  policies: *users
  base: {claims: {}}
  allow: [{headers: ["x-token: Token $TOKEN"]}, {path: "/?a=b&token=$TOKEN"}, {headers: ["cookie: a=b; session=$TOKEN"]}]
  deny:
  - {unread: true}
  - {path: "/?access_token=$TOKEN", unread: true}
  - {headers: ["x-token: $TOKEN"], unread: true}
  - {headers: ["cookie: session=$TOKEN"], signature: wrong, odd: true}
- name: jwt-output
  feature: outputClaimToHeaders
  fixedIn: "1.32.0"
  jwtRules: [{outputClaimToHeaders: [{header: x-role, claim: role}]}]
  policies: [{rules: [{when: [{key: "request.headers[x-role]", values: [admin]}]}]}]
  allow: [{claims: {role: admin}}]
  deny: [{claims: {role: user}, headers: ["x-role: admin"]}, {claims: {}, headers: ["x-role: admin"]}, {headers: ["x-role: admin"]}]

# Rules and policies

- name: all-parts
  feature: compound rules
  rules:
  - from: [{source: {namespaces: [$NS], principals: ["$SA-client*"], notPrincipals: [$SA-client2]}}]
    to: [{operation: {hosts: [shop.example], ports: ["80"], methods: [GET, POST], paths: ["/a*"], notPaths: [/a/b]}}]
    when: [{key: "request.headers[x-a]", values: ["a*"], notValues: [ab]}, {key: "request.headers[x-b]", values: [b]}]
  base: {host: shop.example, path: /a, headers: ["x-a: a", "x-b: b"]}
  match: [{}, {method: POST}]
  miss: [{path: /b}, {path: /a/b}, {from: other}, {from: client2}, {host: other.example}, {port: 48181}, {method: PUT},
    {headers: ["x-a: a"]}, {headers: ["x-b: b"]}, {headers: ["x-a: ab", "x-b: b"]}, {headers: ["x-a: b", "x-b: a"]}]
- name: exceptions # a field and its negation must both hold
  feature: compound rules
  jwtRules: [{}]
  policies:
  - rules:
    - to: [{operation: {paths: [/host], hosts: ["*.example"], notHosts: [Admin.example]}}]
    - to: [{operation: {paths: [/method], methods: ["P*"], notMethods: [PUT]}}]
    - to: [{operation: {paths: [/port], ports: ["80", "48181"], notPorts: ["48181"]}}]
    - {to: [{operation: {paths: [/namespace]}}], from: [{source: {namespaces: ["$NS*"], notNamespaces: [$NS]}}, {source: {principals: [$SA-second]}}]}
    - {to: [{operation: {paths: [/address]}}], from: [{source: {remoteIpBlocks: [192.0.2.0/24], notRemoteIpBlocks: [192.0.2.4]}}]}
    - {to: [{operation: {paths: [/user]}}], from: [{source: {principals: [$SA-client], requestPrincipals: ["*"], notRequestPrincipals: ["*/bob"]}}]}
  allow:
  - {path: /host}
  - {path: /method, method: POST}
  - {path: /port}
  - {path: /namespace, from: second}
  - {path: /address, headers: ["x-forwarded-for: 192.0.2.5"]}
  - {path: /user, claims: {}}
  deny:
  - {path: /host, host: admin.EXAMPLE}
  - {path: /host, host: shop.test}
  - {path: /method, method: PUT}
  - {path: /method}
  - {path: /port, port: 48181}
  - {path: /namespace}
  - {path: /address, headers: ["x-forwarded-for: 192.0.2.4"]}
  - {path: /address, headers: ["x-forwarded-for: 198.51.100.7"]}
  - {path: /user, claims: {sub: bob}}
  - {path: /user, claims: {}, from: other}
  - {path: /user}
- name: alternatives
  feature: compound rules
  rules:
  - from: [{source: {principals: [$SA-client]}}, {source: {principals: [$SA-second]}}, {source: {principals: [$SA-pre], namespaces: [x$NS]}}]
    to: [{operation: {methods: [GET], paths: [/a]}}, {operation: {methods: [PUT], paths: [/b]}}, {operation: {paths: [/d]}}]
  - {from: [{source: {principals: [$SA-other]}}], to: [{operation: {paths: [/c]}}]}
  - when: [{key: "request.headers[x-a]", values: ["a*"]}, {key: "request.headers[x-a]", values: ["*b"]}]
  match: [{path: /a}, {method: PUT, path: /b}, {from: second, path: /a}, {from: second, path: /d}, {from: other, path: /c}, {headers: ["x-a: ab"]}]
  miss: [{path: /b}, {method: PUT, path: /a}, {path: /c}, {from: other, path: /a}, {from: pre, path: /a}, {headers: ["x-a: a"]}, {headers: ["x-a: b"]}]
- name: large
  feature: compound rules
  rules: [$MANY_RULES, {to: [{operation: {paths: [$MANY, /a, "/b*", "*c"]}}]}, {to: [{operation: {notMethods: [GET, POST]}}]}]
  match: [{path: /a}, {path: /bb}, {path: /cc}, {method: PUT}, {path: /rule0}, {path: /rule9}, {path: /rule69}]
  miss: [{}, {path: /rule70}]
- name: exemptions
  feature: no exempt requests
  rules: [{from: [{source: {principals: [$SA-client]}}]}]
  match: &special
  - {}
  - {method: HEAD}
  - {method: TRACE}
  - {method: OPTIONS, headers: ["origin: https://shop.example", "access-control-request-method: GET"]}
  - {method: POST, body: sized}
  - {method: POST, body: chunked}
  - {method: PUT, body: sized, headers: ["expect: 100-continue"]}
  - {method: POST, headers: ["content-type: application/grpc-web"]}
  - {method: POST, path: /grpc.health.v1.Health/Check, headers: ["content-type: application/grpc"]}
  - {path: /healthz, headers: ["user-agent: kube-probe/1.30"]}
  - {path: /healthz/ready, headers: ["user-agent: Envoy/HC"]}
  - {path: /app-health/app/readyz}
  - {path: /metrics}
  - {path: /.well-known/acme-challenge/a}
  - {host: localhost, headers: ["x-envoy-internal: true", "x-forwarded-for: 10.0.0.1", "x-forwarded-proto: https"]}
  - {host: conformance-open.$NS.svc.cluster.local}
  - {path: /$LONG}
  - {padded: true}
  - {port: 48182}
  miss: [{from: other}, {from: other, port: 48182}]
- name: default-deny
  feature: no exempt requests
  policies: [{rules: [{from: [{source: {principals: [$SA-other]}}]}]}]
  allow: [{from: other}]
  deny: *special
- {name: open, feature: empty policies, policies: [], allow: [{}, {host: conformance-no-rules.$NS.svc.cluster.local}]}
- {name: no-rules, feature: empty policies, policies: [{}], deny: [{}]}
- {name: empty-rule, feature: empty policies, rules: [{}], match: [{}]}
- name: precedence
  feature: precedence
  policies:
  - {}
  - {rules: &a [{to: [{operation: {paths: ["/a*"]}}]}]}
  - {action: DENY, rules: [{to: [{operation: {paths: ["*/x"]}}]}]}
  - {rules: &b [{to: [{operation: {paths: ["/b*", /c/x]}}]}]}
  - {action: DENY, rules: [{from: [{source: {principals: [$SA-other]}}]}]}
  allow: [{path: /a}, {path: /b}]
  deny: [{path: /a/x}, {path: /b/x}, {path: /c/x}, {path: /c}, {path: /a, from: other}]
- name: gateway
  feature: Gateway policies
  policies:
  # This rule reaches every Service. Its account has no pods, and unlike an HTTP field, the
  # account and the port also restrict it on TCP ports.
  - {gateway: true, action: DENY, rules: [{from: [{source: {principals: [$SA-gateway]}}], to: [{operation: {ports: ["48181"]}}]}]}
  - {rules: [{}]}
  allow: [{port: 48181}, {from: gateway}]
  deny: [{from: gateway, port: 48181}]
- {name: gateway-only, feature: Gateway policies, policies: [], allow: [{port: 48181}], deny: [{from: gateway, port: 48181}]}
- name: first-target
  feature: several targets
  policies: []
  allow: [{}]
  deny: [{path: /a}]
- name: second-target
  feature: several targets
  policies:
  - action: DENY
    targetRefs: [{kind: Service, group: "", name: conformance-first-target}, {kind: Service, group: "", name: conformance-second-target}]
    rules: *a
  allow: [{}]
  deny: [{path: /a}]
- name: core-group
  feature: targets in the group core
  policies: [{action: DENY, targetRefs: [{kind: Service, group: core, name: conformance-core-group}], rules: *a}]
  allow: [{}]
  deny: [{path: /a}]
- {name: default-action, feature: default action, policies: [{omitsAction: true, rules: *a}], allow: [{path: /a}], deny: [{}]}
- {name: audit, feature: AUDIT, policies: [{action: AUDIT, rules: *a}], allow: [{path: /a}, {}]}
- {name: audit-allow, feature: AUDIT, policies: [{action: AUDIT, rules: *a}, {rules: *b}], allow: [{path: /b}], deny: [{path: /a}]}
- {name: audit-deny, feature: AUDIT, policies: [{action: AUDIT, rules: [{}]}, {action: DENY, rules: *a}], allow: [{}], deny: [{path: /a}]}
- {name: dry-run, feature: dry run, policies: [{dryRun: true, rules: *a}, {dryRun: true, action: DENY, rules: *b}], allow: [{}, {path: /a}, {path: /b}]}
- {name: dry-run-allow, feature: dry run, policies: [{dryRun: true, rules: *a}, {rules: *b}], allow: [{path: /b}], deny: [{path: /a}, {}]}
- {name: dry-run-deny, feature: dry run, policies: [{dryRun: true, action: DENY, rules: *a}, {action: DENY, rules: *b}], allow: [{path: /a}], deny: [{path: /b}]}
- name: dry-run-false
  feature: dry run
  policies: [{annotations: {istio.io/dry-run: "false"}, action: DENY, rules: *a}]
  allow: [{}]
  deny: [{path: /a}]

# TCP

- name: tcp
  feature: TCP rules
  rules:
  - {from: [{source: {principals: [$SA-second, $SA-client]}}], to: [{operation: {ports: ["48183", "8080"]}}]}
  - {from: [{source: {namespaces: [$NS], notPrincipals: ["$SA-client*"]}}], to: [{operation: {notPorts: ["48183"]}}], when: [{key: destination.ip, notValues: [127.0.0.0/8]}]}
  - from: [{source: {namespaces: [$NS_START]}}]
  base: &tcp {port: 48183}
  match: [{}, {from: second}, {from: other, port: 48184}]
  miss: [{from: other}, {from: client2}, {port: 48184}]
- name: tcp-principals
  feature: wildcards on TCP
  fields: [principals, source.principal]
  brief: true
  values: ["$SA-pre*", "*-suffix"]
  base: *tcp
  match: [{from: prefix}, {from: suffix}]
  miss: [{}, {from: suffix2}]
- name: tcp-wildcards
  feature: wildcards on TCP
  rules:
  - from:
    - source: {principals: [$SA-client], namespaces: ["$NS_START*"]}
    - source: {principals: [$SA-second], namespaces: ["*$NS_END"]}
    - source: {principals: [$SA-pre], namespaces: ["*"]}
    - source: {principals: [$SA-other], namespaces: ["$NS-*", "*-$NS"]}
    - source: {principals: [$SA-suffix], notNamespaces: ["*"]}
    - source: {notPrincipals: ["*"]}
  - {from: [{source: {principals: ["*"]}}], to: [{operation: {ports: ["48184"]}}]}
  base: *tcp
  match: [{}, {from: second}, {from: pre}, {from: other, port: 48184}]
  miss: [{from: other}, {from: suffix}]
- {name: tcp-open, feature: TCP rules, policies: [], base: *tcp, allow: [{}, {from: gateway}]}
- {name: tcp-no-rules, feature: TCP rules, policies: [{}], base: *tcp, deny: [{}]}
- name: tcp-address
  feature: TCP rules with addresses
  fixedIn: "1.31.4"
  rules:
  - from: [{source: {principals: [$SA-client], ipBlocks: &any [0.0.0.0/1, 128.0.0.0/2, 192.0.0.0/3, "::/0"]}}, {source: {principals: [$SA-second], remoteIpBlocks: *any}}]
  - from: [{source: {ipBlocks: [192.0.2.0/24]}}, {source: {principals: [$SA-pre], notIpBlocks: [192.0.2.0/24]}}]
  base: *tcp
  match: [{}, {from: second}, {from: pre}]
  miss: [{from: other}]
- name: tcp-precedence
  feature: TCP rules
  policies:
  - rules: [{from: [{source: {principals: ["$SA-client*"]}}]}, {to: [{operation: {notMethods: [PUT]}}]}] # an HTTP rule allows nothing
  - {action: DENY, rules: [{from: [{source: {principals: [$SA-client2]}}], to: [{operation: {paths: [/a], ports: ["48183"]}}]}]} # the path is dropped
  - {action: DENY, dryRun: true, rules: [{}]}
  - {dryRun: true, rules: [{}]}
  - {action: AUDIT, rules: [{}]}
  base: *tcp
  allow: [{}]
  deny: [{from: client2}, {from: other}]
- name: tcp-conditions
  feature: TCP rules
  policies:
  - action: DENY
    rules:
    - {from: [{source: {principals: [$SA-client]}}], when: [{key: source.namespace, values: [$NS]}, {key: destination.port, values: ["48183"]}]}
    - {from: [{source: {principals: [$SA-second]}}], when: [{key: destination.ip, values: [0.0.0.0/0, "::/0"]}, {key: destination.port, notValues: ["48183"]}]}
    - {from: [{source: {principals: [$SA-other]}}], when: [{key: source.namespace, notValues: [$NS]}]}
    - {from: [{source: {principals: [$SA-pre]}}], when: [{key: destination.ip, values: [192.0.2.1]}]}
  base: *tcp
  allow: [{port: 48184}, {from: second}, {from: other}, {from: pre}]
  deny: [{}, {from: second, port: 48184}]
- name: tcp-address-conditions
  feature: TCP rules with addresses
  fixedIn: "1.31.4"
  policies:
  - action: DENY
    rules:
    - {from: [{source: {principals: [$SA-client]}}], when: [{key: source.ip, values: *any}]}
    - {from: [{source: {principals: [$SA-second]}}], when: [{key: remote.ip, values: *any}]}
    - {from: [{source: {principals: [$SA-other]}}], when: [{key: source.ip, values: [192.0.2.0/24]}]}
    - {from: [{source: {principals: [$SA-other]}}], when: [{key: remote.ip, notValues: *any}]}
    - from: [{source: {principals: [$SA-pre], notRemoteIpBlocks: [192.0.2.0/24]}}, {source: {principals: [$SA-suffix], ipBlocks: [0.0.0.0/0, "::/0"], notIpBlocks: *any}}]
  base: *tcp
  allow: [{from: other}, {from: suffix}]
  deny: [{}, {from: second}, {from: pre}]
- name: tcp-accounts
  feature: serviceAccounts
  since: "1.25"
  policies:
  - rules:
    - from: [{source: {serviceAccounts: [$NS/conformance-client]}}]
    - when: [{key: source.serviceAccount, values: [$NS/conformance-second]}]
    - {from: [{source: {notServiceAccounts: [$NS/conformance-other]}}], to: [{operation: {ports: ["48184"]}}]}
  base: *tcp
  allow: [{}, {from: second}, {from: client2, port: 48184}]
  deny: [{from: client2}, {from: other, port: 48184}]
- name: tcp-trust-domains
  feature: trustDomains
  since: "1.30.2"
  policies:
  - rules:
    - from:
      - source: {principals: [$SA-client], trustDomains: [cluster.local]}
      - source: {principals: [$SA-other], trustDomains: [other.example]}
      - source: {principals: [$SA-pre], notTrustDomains: ["cluster.*"]}
    - {from: [{source: {principals: [$SA-second]}}], when: [{key: source.trustDomain, values: ["*.local"]}]}
  base: *tcp
  allow: [{}, {from: second}]
  deny: [{from: other}, {from: pre}]
# On a TCP port, an ALLOW rule with an HTTP attribute matches nothing, and a DENY rule loses the attribute.
- name: tcp-allow-http
  feature: HTTP attributes on TCP
  policies:
  - rules:
    - from: [{source: {principals: [$SA-client]}}]
    - to: [{operation: {hosts: ["*"]}}]
    - to: [{operation: {notHosts: [a.example]}}]
    - to: [{operation: {notPaths: [/a], ports: ["48183"]}}]
    - from: [{source: {notRequestPrincipals: ["*"]}}]
    - when: [{key: "request.headers[x-a]", notValues: [a]}]
    - when: [{key: "request.auth.claims[role]", notValues: [a]}]
  base: *tcp
  allow: [{}]
  deny: [{from: other}]
- name: tcp-deny-http
  feature: HTTP attributes on TCP
  policies:
  - action: DENY
    rules:
    - {from: [{source: {principals: [$SA-second]}}], to: [{operation: {hosts: [a.example], ports: ["48183"]}}]}
    - {from: [{source: {principals: [$SA-other]}}], to: [{operation: {methods: [PUT], ports: ["48183"]}}]}
    - {from: [{source: {principals: [$SA-pre], requestPrincipals: ["*"]}}], to: [{operation: {ports: ["48183"]}}]}
    - {from: [{source: {principals: [$SA-prefix]}}], to: [{operation: {ports: ["48183"]}}], when: [{key: "request.headers[x-a]", values: [a]}]}
    - {from: [{source: {principals: [$SA-suffix]}}], to: [{operation: {ports: ["48183"]}}], when: [{key: "request.auth.claims[role]", values: [a]}]}
  base: *tcp
  allow: [{}, {from: second, port: 48184}]
  deny: [{from: second}, {from: other}, {from: pre}, {from: prefix}, {from: suffix}]
- name: tcp-deny-only-http # nothing is left of the rule, so it matches every connection
  feature: HTTP attributes on TCP
  policies: [{action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}]}]
  base: *tcp
  deny: [{}]
