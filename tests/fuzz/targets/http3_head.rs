//! `pontoon_http::h3::fuzzing::head` on any bytes.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| pontoon_http::h3::fuzzing::head(bytes));
