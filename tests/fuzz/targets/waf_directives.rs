//! `pontoon_waf::fuzzing::directives` on any bytes.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| pontoon_waf::fuzzing::directives(bytes));
