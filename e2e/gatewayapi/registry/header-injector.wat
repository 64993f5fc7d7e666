;; Adds the response header x-resp-injection: 0.0.1, which Istio's tests expect.
(module
  (import "env" "proxy_add_header_map_value" (func $add_header (param i32 i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "x-resp-injection0.0.1")
  (func (export "proxy_abi_version_0_2_1"))
  (func (export "proxy_on_memory_allocate") (param i32) (result i32) (i32.const 32768))
  (func (export "proxy_on_context_create") (param i32 i32))
  (func (export "proxy_on_response_headers") (param i32 i32 i32) (result i32)
    ;; Map 2 holds the response headers.
    (drop (call $add_header (i32.const 2) (i32.const 0) (i32.const 16) (i32.const 16) (i32.const 5)))
    (i32.const 0)))
