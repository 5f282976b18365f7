//! Certificates from an ACME authority (RFC 8555): one peer orders, the leader, and all of them serve.
//!
//! - [`state`]: what is kept, and how it stands in the documents: issued certificates are ordinary configuration, in the
//!   document `RESOLVER.acme`; accounts, orders, failures and answers to challenges are in `.acme`. The API reads it with
//!   [`state::State::of`], and asks for a renewal with [`state::renewal_wanted`].
//! - [`challenge`]: the trait of what answers a challenge. DNS-01 implements [`challenge::Solver`].
//! - [`dns`]: DNS-01 through the providers that Traefik knows.
//! - [`storage`] reads and writes Traefik's `acme.json`: [`storage::read`] gives, and [`storage::write`] takes,
//!   [`state::Stored`] by resolver. Both block; a file that is not there is empty.
//!
//! The leader runs [`worker`]: [`decide`] says what is due, [`order`] carries an order out, [`session`] speaks with the
//! authority, by instant-acme over our own connections ([`wire`]). What it stores goes through [`book`].

mod accounts;
pub mod book;
pub(crate) mod challenge;
pub(crate) mod dns;
mod error;
mod http_client;
mod keys;
mod leaf;
mod list;
pub mod options;
mod order;
pub mod resolver;
mod rsa;
mod schedule;
mod session;
pub mod shared;
pub mod state;
pub mod storage;
pub mod worker;
