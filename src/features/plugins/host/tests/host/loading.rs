//! What loads, what it needs, and how it starts.

use pontoon_wasm::{LoadError, Module, Pool};

use crate::support::*;

const MEMORY: &str = r#"(memory (export "memory") 2)"#;
const REQUEST: &str = r#"(func (export "handle_request") (result i64) (i64.const 1))"#;
const RESPONSE: &str = r#"(func (export "handle_response") (param i32 i32))"#;

fn compile(fields: &[&str]) -> Result<Module, LoadError> {
    Module::compile(&wat::parse_str(format!("(module {})", fields.concat())).unwrap())
}

#[test]
fn what_is_wrong_with_a_module_is_named() {
    assert!(matches!(Module::compile(b"(module)"), Err(LoadError::NotWasm)));
    assert!(matches!(Module::compile(b"\0asm\x01"), Err(LoadError::Compile(_))));
    let imports = r#"(import "env" "abort" (func)) (import "http_handler" "get_uri" (func))
        (import "wasi_snapshot_preview1" "sock_open" (func))"#;
    for (fields, wanted) in [
        (&[REQUEST, RESPONSE][..], "wasm: guest doesn't export memory[memory]"),
        (&[MEMORY, REQUEST], "wasm: guest doesn't export func[handle_response]"),
        (&[r#"(func (export "handle_request"))"#], "func[handle_request]. should be () -> (i64)"),
        (&[MEMORY, REQUEST, RESPONSE, "(memory 1)"], "multiple memories"),
        (
            &[imports, MEMORY, REQUEST, RESPONSE],
            "env.abort, http_handler.get_uri (should be (i32, i32) -> (i32)), wasi_snapshot_preview1.sock_open;",
        ),
    ] {
        let error = compile(fields).err().unwrap().to_string();
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn needs_follow_from_imports() {
    let more = r#"(import "wasi_snapshot_preview1" "environ_get" (func (param i32 i32) (result i32)))
        (func (export "_initialize"))"#;
    let wanted = "imports from wasi_snapshot_preview1: environ_get
memory at start: 128 KiB for each instance
start functions: _initialize
may need settings.envs: it sees no other environment variables";
    assert_eq!(compile(&[more, MEMORY, REQUEST, RESPONSE]).unwrap().needs().to_string(), wanted);
}

/// With reference types LLVM writes the table of `call_indirect` in five bytes, where there used to be a zero.
#[test]
fn the_encoding_of_reference_types_loads() {
    let call = "(table 1 funcref) (func (call_indirect (i32.const 0)) nop nop nop nop)";
    let mut wasm =
        wat::parse_str(format!("(module {MEMORY} {REQUEST} {RESPONSE} {call})")).unwrap();
    let at = wasm.windows(5).rposition(|bytes| bytes == [0, 1, 1, 1, 1]).unwrap();
    wasm[at..at + 5].copy_from_slice(&[0x80, 0x80, 0x80, 0x80, 0]);
    Module::compile(&wasm).unwrap();
}

#[tokio::test]
async fn a_guest_without_imports_leaves_the_request_alone() {
    let pool = Pool::new(&compile(&[MEMORY, REQUEST, RESPONSE]).unwrap(), settings());
    assert_eq!(pool.stats().instances, 0);
    let mut sent = request();
    session(&pool, &mut sent).await;
    assert_eq!(format!("{sent:?}"), format!("{:?}", request()));
}

#[tokio::test]
async fn start_functions_run_once_and_in_order() {
    let starts = r#"(func (export "_initialize") (call $is #3 (call $count)))
        (func (export "_start") (call $is #2 (call $count)))
        (func $first (call $is #1 (call $count)) (drop (call $get_config #0 #99))) (start $first)"#;
    let pool = Pool::new(&module("(call $is #3 (global.get $count))", "", starts), settings());
    run(&pool).await;
    run(&pool).await;
}

#[tokio::test]
async fn a_start_has_no_request() {
    let start = r#"(func (export "_start") (call $write_body #1 'a'))"#;
    assert_traps(&Pool::new(&module("", "", start), settings()), "there is no request").await;
}

#[tokio::test]
async fn a_guest_that_exits_with_zero_at_its_start_serves_on() {
    let start = r#"(func (export "_start") (call $proc_exit #0))"#;
    let pool = Pool::new(&module("(call $is #1 (call $count))", "", start), settings());
    run(&pool).await;
    assert_traps(&pool, "-buildmode=c-shared").await;
}
