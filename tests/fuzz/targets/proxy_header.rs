//! `pontoon_properties::proxy_header` on any bytes.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| pontoon_properties::proxy_header(bytes));
