;; The plugin of the workload `plugin`: it sets the header X-Mark of each request to that request's target.
(module
  (import "http_handler" "get_uri" (func $target (param i32 i32) (result i32)))
  (import "http_handler" "set_header_value" (func $set (param i32 i32 i32 i32 i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "X-Mark")
  (func (export "handle_request") (result i64)
    (call $set (i32.const 0) (i32.const 0) (i32.const 6)
      (i32.const 16) (call $target (i32.const 16) (i32.const 4096)))
    (i64.const 1))
  (func (export "handle_response") (param i32 i32)))
