# The traffic to send through each filter chain. See group in envoy_test.go.
- name: gzip
  filters:
  - &gzip
    "@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor
    compressor_library: &gzip-library {name: text, typed_config: {"@type": type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip}}
  requests:
  - accept-encoding=gzip /?content-type=text/plain
  - accept-encoding=gzip /
  - accept-encoding=gzip /?content-type=text/plain&size=20
  - accept-encoding=gzip /?content-type=text/plain&size=20&chunked=1
  - accept-encoding=gzip /?content-type=text/plain&size=100000
  - accept-encoding=gzip /?content-type=text/plain&content-encoding=x
  - accept-encoding=gzip /?content-type=text/plain&cache-control=no-transform
  - accept-encoding=gzip /?content-type=text/plain&etag="a"
  - accept-encoding=gzip /?content-type=text/plain&etag=W/"a"
  - accept-encoding=gzip /?content-type=text/plain&vary=a
  - accept-encoding=gzip /?content-type=text/plain&vary=accept-encoding
  - accept-encoding=gzip /?content-type=image/png
  - accept-encoding=gzip /?content-type=Application/JSON;charset=x
  - accept-encoding=gzip /?content-type=text/plain&status=404
  - accept-encoding=gzip HEAD /?content-type=text/plain
  - accept-encoding=gzip /direct
  - accept-encoding=deflate /?content-type=text/plain
  - accept-encoding=gzip;q=0 /?content-type=text/plain
  - accept-encoding=* /?content-type=text/plain
  - accept-encoding=*;q=0,gzip /?content-type=text/plain
  - accept-encoding=identity /?content-type=text/plain
  - accept-encoding=GZIP /?content-type=text/plain
  - accept-encoding=gzip;q=0.1,identity /?content-type=text/plain
  - accept-encoding=gzip;q=x /?content-type=text/plain
  - /?content-type=text/plain

- name: status
  filters:
  - <<: *gzip
    response_direction_config:
      status_header_enabled: true
      disable_on_etag_header: true
      uncompressible_response_codes: [206]
      common_config: {min_content_length: 50, content_type_matcher: [{prefix: text/}]}
  routes:
    /off: {filter-0: {"@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.CompressorPerRoute, disabled: true}}
  requests:
  - accept-encoding=gzip /?content-type=text/plain
  - accept-encoding=gzip /?content-type=text/x&chunked=1
  - accept-encoding=gzip /?content-type=text/plain&size=20
  - accept-encoding=gzip /?content-type=text/plain&size=0
  - accept-encoding=gzip /?content-type=image/png&size=20
  - accept-encoding=gzip /?content-type=image/png&etag=1&status=206
  - accept-encoding=gzip /?content-type=text/plain&etag=1&status=206
  - accept-encoding=gzip /?content-type=text/plain&status=206
  - accept-encoding=gzip /?content-type=text/plain&content-encoding=x
  - accept-encoding=gzip /?content-type=text/plain&cache-control=no-transform
  - accept-encoding=br /?content-type=text/plain
  - accept-encoding=gzip /off?content-type=text/plain
  - /?content-type=text/plain

- name: several
  filters:
  - "@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor
    compressor_library: {name: z, typed_config: {"@type": type.googleapis.com/envoy.extensions.compression.zstd.compressor.v3.Zstd}}
    response_direction_config: {}
  - <<: *gzip
    response_direction_config: {remove_accept_encoding_header: true}
  routes:
    /zstd:
      filter-1:
        "@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.CompressorPerRoute
        overrides: {response_direction_config: {remove_accept_encoding_header: false}}
  requests:
  - accept-encoding=gzip /?content-type=text/plain
  - accept-encoding=zstd /?content-type=text/plain
  - accept-encoding=gzip,zstd /?content-type=text/plain
  - accept-encoding=zstd;q=0.5,gzip /?content-type=text/plain
  - accept-encoding=* /?content-type=text/plain
  - accept-encoding=gzip;q=0.9,* /?content-type=text/plain
  - accept-encoding=identity,zstd /?content-type=text/plain
  - accept-encoding=gzip /?echo=1
  - accept-encoding=gzip /zstd?echo=1

- name: brotli
  filters:
  - "@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor
    compressor_library: {name: b, typed_config: {"@type": type.googleapis.com/envoy.extensions.compression.brotli.compressor.v3.Brotli}}
    choose_first: true
  - *gzip
  routes:
    /br:
      filter-1:
        "@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.CompressorPerRoute
        overrides:
          response_direction_config: {}
          compressor_library: {name: b, typed_config: {"@type": type.googleapis.com/envoy.extensions.compression.brotli.compressor.v3.Brotli}}
  requests:
  - accept-encoding=gzip /?content-type=text/plain
  - accept-encoding=br /?content-type=text/plain
  - accept-encoding=gzip,br /?content-type=text/plain
  - accept-encoding=gzip;q=0.9,br;q=0.8 /?content-type=text/plain
  - accept-encoding=* /?content-type=text/plain
  - accept-encoding=br /br?content-type=text/plain
  - accept-encoding=gzip /br?content-type=text/plain
  - accept-encoding=* /br?content-type=text/plain

- name: requests
  filters:
  - <<: *gzip
    request_direction_config: {common_config: {enabled: {default_value: true, runtime_key: a}}}
    response_direction_config: {weaken_etag_on_compress: true, common_config: {enabled: {default_value: false, runtime_key: b}}}
  routes:
    /off: {filter-0: {"@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.CompressorPerRoute, disabled: true}}
    /on:
      filter-0:
        "@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.CompressorPerRoute
        overrides: {response_direction_config: {}}
  requests:
  - content-type=text/plain POST /?echo=1 a_text_of_more_than_thirty_letters
  - content-type=text/plain POST /?echo=1 a_short_one
  - content-type=image/png POST /?echo=1 a_text_of_more_than_thirty_letters
  - content-type=text/plain content-encoding=x POST /?echo=1 a_text_of_more_than_thirty_letters
  - content-type=text/plain POST /off?echo=1 a_text_of_more_than_thirty_letters
  - accept-encoding=gzip /?content-type=text/plain
  - accept-encoding=gzip /on?content-type=text/plain&etag="a"
  - accept-encoding=gzip /on?content-type=text/plain&etag=W/"a"

- name: grpc-web
  http2: true
  filters: [{"@type": type.googleapis.com/envoy.extensions.filters.http.grpc_web.v3.GrpcWeb}]
  requests:
  - content-type=application/grpc-web POST /s/m?echo=1&frame=1&content-type=application/grpc&trailer-grpc-status=0&trailer-grpc-message=fine \x00\x00\x00\x00\x01x
  - content-type=application/grpc-web+proto grpc-accept-encoding=gzip POST /s/m?echo=1&frame=1&content-type=application/grpc%2Bproto&trailer-grpc-status=0 \x00\x00\x00\x00\x01x
  - content-type=application/grpc-web-text accept=application/grpc-web-text POST /s/m?echo=1&frame=1&content-type=application/grpc&trailer-grpc-status=5 AAAAAAF4
  - content-type=application/grpc-web-text POST /s/m?echo=1&frame=1&content-type=application/grpc&trailer-grpc-status=5 AAAAAAF4
  - content-type=application/grpc-web+json POST /s/m?echo=1&content-type=text/plain x
  - content-type=application/grpc POST /s/m?frame=1&size=5&content-type=application/grpc&trailer-grpc-status=0 \x00\x00\x00\x00\x01x
  - content-type=application/grpc-web-text POST /s/m?echo=1 AAAAAAF
  - content-type=application/grpc-web-text POST /s/m?echo=1 AAAAAAF*
  - content-type=application/grpc-web-text POST /s/m?echo=1 AAAAAAF4AB==
  - content-type=application/grpc-web POST /s/m?content-type=text/plain&size=30 x
  - content-type=application/grpc-web POST /s/m?content-type=text/plain&size=30&status=503 x
  - content-type=application/grpc-web POST /s/m?content-type=text/plain&size=40000&chunked=1 x
  - content-type=application/grpc-web POST /s/m?content-type=application/grpc&grpc-status=5&size=0 x
  - content-type=application/grpc-web POST /s/m?content-type=application/grpc&size=5&status=404 x
  - content-type=application/grpc-web POST /direct x
  - /?content-type=text/plain&size=30

- name: small
  filters:
  - "@type": type.googleapis.com/envoy.extensions.filters.http.api_key_auth.v3.ApiKeyAuth
    credentials: [{key: one, client: a}, {key: two, client: b}]
    key_sources: [{header: X-Key}, {query: key}, {cookie: key}]
  - "@type": type.googleapis.com/envoy.extensions.filters.http.csrf.v3.CsrfPolicy
    filter_enabled: {default_value: {numerator: 100}}
    additional_origins: [{suffix: .friend.example}]
  - "@type": type.googleapis.com/envoy.extensions.filters.http.set_metadata.v3.Config
    metadata:
    - {metadata_namespace: set, value: {a: one, list: [x], inside: {b: two}}}
    - {metadata_namespace: set, allow_overwrite: true, value: {a: three, list: [y], inside: {c: four}}}
    - {metadata_namespace: set, value: {a: five}}
  - "@type": type.googleapis.com/envoy.extensions.filters.http.json_to_metadata.v3.JsonToMetadata
    request_rules:
      allow_content_types_regex: {regex: "text/.*json"}
      rules:
      - selectors: [{key: a}, {key: b}]
        on_present: {metadata_namespace: json, key: b}
        on_missing: {metadata_namespace: json, key: b, value: missing}
        on_error: {metadata_namespace: json, key: b, value: wrong}
      - selectors: [{key: num}]
        on_present: {metadata_namespace: json, key: text, type: STRING}
      - selectors: [{key: num}]
        on_present: {metadata_namespace: json, key: number, type: NUMBER}
      - selectors: [{key: num}]
        on_present: {metadata_namespace: json, key: fixed, value: found}
      - selectors: [{key: num}]
        on_present: {metadata_namespace: set, key: a, value: new, preserve_existing_metadata_value: true}
      - selectors: [{key: num}]
        on_present: {metadata_namespace: set, key: d, value: new, preserve_existing_metadata_value: true}
  - "@type": type.googleapis.com/envoy.extensions.filters.http.ip_tagging.v3.IPTagging
    ip_tags:
    - {ip_tag_name: here, ip_list: [{address_prefix: 127.0.0.0, prefix_len: 8}]}
    - {ip_tag_name: there, ip_list: [{address_prefix: 10.0.0.0, prefix_len: 8}]}
  - "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
    mutations:
      request_mutations:
      - append: {header: {key: x-set-a, value: "%DYNAMIC_METADATA(set:a)%"}}
      - append: {header: {key: x-set-list, value: "%DYNAMIC_METADATA(set:list)%"}}
      - append: {header: {key: x-set-b, value: "%DYNAMIC_METADATA(set:inside:b)%"}}
      - append: {header: {key: x-set-c, value: "%DYNAMIC_METADATA(set:inside:c)%"}}
      - append: {header: {key: x-set-d, value: "%DYNAMIC_METADATA(set:d)%"}}
      - append: {header: {key: x-json-b, value: "%DYNAMIC_METADATA(json:b)%"}}
      - append: {header: {key: x-json-text, value: "%DYNAMIC_METADATA(json:text)%"}}
      - append: {header: {key: x-json-number, value: "%DYNAMIC_METADATA(json:number)%"}}
      - append: {header: {key: x-json-fixed, value: "%DYNAMIC_METADATA(json:fixed)%"}}
  routes:
    /only:
      filter-0: {"@type": type.googleapis.com/envoy.extensions.filters.http.api_key_auth.v3.ApiKeyAuthPerRoute, allowed_clients: [b], forwarding: {header: X-Client, hide_credentials: true}}
      filter-1: {"@type": type.googleapis.com/envoy.extensions.filters.http.csrf.v3.CsrfPolicy, filter_enabled: {default_value: {numerator: 0}}}
    /other: {filter-0: {"@type": type.googleapis.com/envoy.extensions.filters.http.api_key_auth.v3.ApiKeyAuthPerRoute, credentials: [{key: three, client: c}]}}
  requests:
  - /?echo=1
  - x-key=one /?echo=1
  - x-key=none /?echo=1
  - x-key=none cookie=key=two /?echo=1&key=two
  - cookie=a=1;key=two;b=2 /?echo=1
  - /?echo=1&key=two
  - x-key=one /other?echo=1
  - x-key=three /other?echo=1
  - x-key=one /only?echo=1
  - x-key=two x-client=liar /only?echo=1
  - /only?echo=1&key=two&b=1
  - cookie=a=1;key=two;b=2 /only?echo=1
  - x-key=two POST /only?echo=1 x
  - x-key=one POST /?echo=1 x
  - x-key=one origin=http://a POST /?echo=1 x
  - x-key=one origin=http://b POST /?echo=1 x
  - x-key=one origin=http://a:80 POST /?echo=1 x
  - x-key=one origin=null referer=http://a/page POST /?echo=1 x
  - x-key=one referer=http://a/page?x=1 POST /?echo=1 x
  - x-key=one origin=https://my.friend.example DELETE /?echo=1
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":\"c\"},\"num\":1}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":1.5},\"num\":\"7\"}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":true},\"num\":\"x\"}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":{\"c\":1}},\"num\":true}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":[1]},\"num\":null}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":1,\"num\":-2.5}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":\"\"}}
  - 'x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":'
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 [1]
  - x-key=one origin=http://a content-type=application/json POST /?echo=1
  - x-key=one origin=http://a content-type=application/json;charset=utf-8 POST /?echo=1 {\"num\":1}
  - x-key=one origin=http://a content-type=text/x-json POST /?echo=1 {\"num\":1}
  - x-key=one origin=http://a POST /?echo=1 {\"num\":1}
  - x-key=one x-envoy-ip-tags=mine /?echo=1
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":null},\"num\":false}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{},\"num\":[1]}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"num\":{\"a\":1}}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 7
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":\"c\"},\"a\":{\"b\":\"d\",\"b\":\"e\"},\"num\":1,\"num\":2}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":\"c\"},\"a\":1,\"num\":1.0}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":\"c\"},\"num\":\"1e3\"}
  - x-key=one origin=http://a content-type=application/json POST /?echo=1 {\"a\":{\"b\":\"c\"}}x
