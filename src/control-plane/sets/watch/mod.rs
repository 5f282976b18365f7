//! `apply --watch`: the cluster rolls a change back if the hosts that it touches lose their successes.
//!
//! The peer that receives the change finds those hosts and routers, measures their past (`preparation`), and stores both with the change
//! (`record`). Every peer then counts its own requests (`tally`) and probes (`probe`). Whichever peer leads gathers the counts
//! each second (`runner`), judges them (`rounds`, `findings`, `judgement`), and ends the watch with one conditional write
//! (`conclusion`). So no peer and no client has state that the watch needs.

mod conclusion;
mod counts;
mod findings;
mod judgement;
mod preparation;
mod probe;
mod record;
mod redirects;
mod rounds;
mod runner;
mod tally;

pub use counts::Counts;
pub use preparation::{Error, Request};
pub use record::{
    Assessment, Evidence, Watch, WatchReport, WatchState, find_report, reports, unresolved,
};
pub use runner::{CurrentSettings, Environment, Watcher};
