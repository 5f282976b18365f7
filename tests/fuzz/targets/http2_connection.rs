//! `pontoon_http::h2::fuzzing::connection` on any bytes.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| pontoon_http::h2::fuzzing::connection(bytes));
