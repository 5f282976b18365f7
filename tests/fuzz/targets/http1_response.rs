//! `pontoon_properties::http1_response` on any bytes.

#![no_main]

#[expect(dead_code, reason = "each target uses one property")]
#[path = "../../properties/http1.rs"]
mod http1;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| http1::http1_response(bytes));
