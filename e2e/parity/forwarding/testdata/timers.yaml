# The route of a Service that has none of its own.
defaultRoutes:
  released: # Istio 1.30 and earlier
    timeout: 0s
    max_stream_duration: {max_stream_duration: 0s, grpc_timeout_header_max: 0s}
    retry_policy: {retry_on: reset-before-request, num_retries: 2}
  development:
    timeout: 0s
    max_grpc_timeout: 0s
    retry_policy: {retry_on: "connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes", num_retries: 2}

# A backend waits 2 s longer than a timer that may expire.
cases:
- {name: status-503, headers: {backend: "503"}}
- {name: status-503-retried, route: {retry_policy: &retry {retry_on: 5xx, num_retries: 1}}, headers: {backend: "503"}}
- {name: reset, headers: {backend: reset}}
- {name: reset-before-deadline, grpc: true, headers: {grpc-timeout: 1M, backend: reset}}

- {name: deadline-expires, grpc: true, headers: {grpc-timeout: 2S, backend: hang}}
- {name: deadline-expires-with-retries, grpc: true, route: {retry_policy: *retry}, headers: {grpc-timeout: 2S, backend: hang}}
- {name: deadline-expires-after-100, grpc: true, headers: {grpc-timeout: 2S, backend: 100 hang}}
- {name: deadline-in-upload, grpc: true, unfinished: true, headers: {grpc-timeout: 2S, backend: 4s}}
- {name: deadline-in-response, grpc: true, headers: {grpc-timeout: 2S, backend: 200 hang}}
- {name: deadline-met, grpc: true, headers: {grpc-timeout: 59999001u}}
- {name: deadline-zero, grpc: true, headers: {grpc-timeout: 0S, backend: 2s}}
- {name: deadline-invalid, grpc: true, headers: {grpc-timeout: soon}}
- {name: deadline-without-grpc, headers: {grpc-timeout: 2S, backend: 4s}}
- {name: deadline-above-timeout, grpc: true, route: {timeout: 2s, max_grpc_timeout: 2s}, headers: {grpc-timeout: 1M, backend: 4s}}
- {name: deadline-above-cap, grpc: true, route: {max_stream_duration: {grpc_timeout_header_max: 2s}}, headers: {grpc-timeout: 1M, backend: hang}}
- {name: deadline-absent-with-cap, grpc: true, route: {max_stream_duration: {grpc_timeout_header_max: 2s}}, headers: {backend: 4s}}
- {name: deadline-with-per-try, grpc: true, route: {retry_policy: {per_try_timeout: 30s}}, headers: {grpc-timeout: 1M}}

- {name: timeout, route: {timeout: 2s}, headers: {backend: 4s}}
- {name: timeout-after-100, route: {timeout: 2s}, headers: {backend: 100 4s}}
- {name: timeout-in-response, route: {timeout: 2s}, headers: {backend: 200 4s}}

- {name: per-try, route: &perTry {retry_policy: {retry_on: 5xx, num_retries: 1, per_try_timeout: 2s}}, headers: {backend: hang}}
- {name: per-try-grpc, grpc: true, route: *perTry, headers: {backend: hang}}
- {name: per-try-after-100, route: *perTry, headers: {backend: 100 4s}}
- {name: per-try-after-103, route: *perTry, headers: {backend: 103 4s}}
- {name: per-try-idle, route: &perTryIdle {retry_policy: {retry_on: 5xx, num_retries: 1, per_try_idle_timeout: 2s}}, headers: {backend: hang}}
- {name: per-try-idle-after-100, route: *perTryIdle, headers: {backend: 100 hang}}
- {name: per-try-idle-in-response, route: *perTryIdle, headers: {backend: 200 hang}}
- {name: status-503-after-100, route: {retry_policy: *retry}, headers: {backend: 100 503}}
- {name: reset-after-100, route: {retry_policy: *retry}, headers: {backend: 100 2s reset}}
- {name: reset-in-response, headers: {backend: 200 2s reset}}

- {name: idle, route: &idle {idle_timeout: 2s, retry_policy: *retry}, headers: {backend: hang}}
- {name: idle-grpc, grpc: true, route: *idle, headers: {backend: hang}}
- {name: idle-in-upload, unfinished: true, route: *idle, headers: {backend: hang}}
- {name: idle-after-100, route: *idle, headers: {backend: 100 hang}}
- {name: idle-restarts-at-100, route: {idle_timeout: 5s}, headers: {backend: 3s 100 3s}}
- {name: idle-in-response, route: *idle, headers: {backend: 200 hang}}

- {name: duration, route: &duration {max_stream_duration: {max_stream_duration: 2s}, retry_policy: *retry}, headers: {backend: hang}}
- {name: duration-grpc, grpc: true, route: *duration, headers: {backend: hang}}
- {name: duration-in-upload, unfinished: true, route: *duration, headers: {backend: hang}}
- {name: duration-after-100, route: *duration, headers: {backend: 100 hang}}
- {name: duration-met, grpc: true, route: {max_stream_duration: {max_stream_duration: 60s}}}

- {name: mirror-503, headers: {mirror: "503"}}
- {name: mirror-reset, headers: {mirror: reset}}
- {name: mirror-timeout, route: {timeout: 2s}, bodyBytes: 10, headers: {mirror: hang}}
- {name: mirror-without-timeout, headers: {mirror: hang}}
- {name: mirror-per-try, route: *perTry, headers: {mirror: hang}}

- {name: body-15-mib, bodyBytes: 15728640, route: {retry_policy: *retry}, headers: {backend: read 503}}
- {name: body-17-mib, bodyBytes: 17825792, route: {retry_policy: *retry}, headers: {backend: read 503}}
