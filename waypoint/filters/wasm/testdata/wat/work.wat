;; Does the work that the request header x describes: a letter and an amount.
;;   c  loop iterations      m  pages of new memory   r  nested calls
;;   t  new table elements   h  host calls that return 1 KiB
;;   s  new shared keys with values of 1 KiB
(module
  (import "env" "proxy_get_header_map_value" (func $header (param i32 i32 i32 i32 i32) (result i32)))
  (import "env" "proxy_set_shared_data" (func $share (param i32 i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "x")
  (table $table 1 funcref)
  (func (export "proxy_abi_version_0_2_1"))
  (func (export "proxy_on_memory_allocate") (param i32) (result i32) (i32.const 32768))
  (func $recurse (param $n i32)
    (if (local.get $n) (then (call $recurse (i32.sub (local.get $n) (i32.const 1))))))
  (func $amount (result i32) (local $i i32) (local $n i32)
    (local.set $i (i32.const 1))
    (loop $digit
      (local.set $n (i32.add (i32.mul (local.get $n) (i32.const 10))
        (i32.and (i32.load8_u offset=32768 (local.get $i)) (i32.const 15))))
      (br_if $digit (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.load (i32.const 12)))))
    (local.get $n))
  (func (export "proxy_on_request_headers") (param i32 i32 i32) (result i32) (local $kind i32) (local $n i32)
    (drop (call $header (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8) (i32.const 12)))
    (local.set $kind (i32.load8_u (i32.const 32768)))
    (local.set $n (call $amount))
    (if (i32.eq (local.get $kind) (i32.const 0x6d)) (then (drop (memory.grow (local.get $n))) (return (i32.const 0))))
    (if (i32.eq (local.get $kind) (i32.const 0x72)) (then (call $recurse (local.get $n)) (return (i32.const 0))))
    (if (i32.eq (local.get $kind) (i32.const 0x74))
      (then (drop (table.grow $table (ref.null func) (local.get $n))) (return (i32.const 0))))
    (loop $again
      (if (i32.eq (local.get $kind) (i32.const 0x68)) (then (drop (call $random (i32.const 1024) (i32.const 1024)))))
      (if (i32.eq (local.get $kind) (i32.const 0x73)) (then
        (i32.store (i32.const 16) (i32.add (i32.load (i32.const 16)) (i32.const 1)))
        (drop (call $share (i32.const 16) (i32.const 4) (i32.const 1024) (i32.const 1024) (i32.const 0)))))
      (br_if $again (local.tee $n (i32.sub (local.get $n) (i32.const 1)))))
    (i32.const 0)))
