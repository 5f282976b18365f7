//! Black-box tests: the real program, real sockets, real peers. One binary, a module per topic.

#![expect(
    clippy::disallowed_methods,
    clippy::format_collect,
    clippy::format_push_string,
    clippy::large_futures,
    clippy::needless_pass_by_value,
    clippy::string_slice,
    clippy::too_many_lines,
    reason = "tests may fail, spawn and be large"
)]

mod admission;
mod api;
mod attempts;
mod broken_guards;
mod catalogues;
mod certificates;
mod check;
mod client_address;
mod cluster;
mod commands;
mod configurations;
mod containers;
mod dashboard;
mod demo;
mod early_answers;
mod entry_points;
mod even_cores;
mod expired_streams;
mod failures;
mod firewall;
mod fixtures;
mod flat;
mod forwarded;
mod held_bodies;
mod host_resolver;
mod hostile;
mod http2_abuse;
mod http3;
mod large_bodies;
mod layers;
mod manual;
mod middlewares_auth;
mod middlewares_content;
mod middlewares_fields;
mod middlewares_tap;
mod mistakes;
mod moving;
mod neighbors;
mod observing;
mod past_rules;
#[cfg(feature = "wasm")]
mod plugins;
mod probes;
mod problems;
mod protocols;
mod proxy;
mod ready;
mod real_peers;
mod reload;
mod resources;
mod router_timeouts;
mod sessions;
mod shutdown;
mod slow_uploads;
mod smuggling;
mod sources;
mod spiffe;
mod startup;
mod startup_reload;
mod support;
mod survival;
mod tcp;
mod telemetry;
mod tls_options;
mod tolerated;
mod transports;
mod udp;
mod units;
mod uploads;
mod upstream_budget;
mod upstream_names;
mod weak_guards;
