//! Pontoon: an edge proxy that stays up. Traefik's configuration on equal peers that agree through Raft.
//!
//! The modules stand in the order in which a request meets them; ARCHITECTURE.md is the map.

#![cfg_attr(
    not(all(
        feature = "catalogs",
        feature = "docker",
        feature = "kubernetes",
        feature = "stores",
        feature = "wasm"
    )),
    allow(dead_code, unused_imports, reason = "some parts are for what this build leaves out")
)]

mod ai;
mod entrypoint;
mod http;
mod middleware;
mod observe;
mod replica;
mod router;
mod service;
mod tcp;
mod tls;
mod udp;
mod upstream;

mod compile;
mod config;
mod plan;

mod acme;
mod control;
mod provider;

mod api;
mod app;
mod cli;
pub use cli::main;

pub(crate) mod base;
pub(crate) mod dynamic;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubernetes;
pub(crate) mod plugins;
pub(crate) mod startup;
pub(crate) mod template;
