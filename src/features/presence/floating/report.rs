//! A peer's part in the election of holders, as its heartbeats carry it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Fields may be added; older releases ignore them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Floating {
    /// A majority of the voters responds to its heartbeats in time.
    pub(crate) quorum: bool,
    /// Addresses that it offers to hold.
    pub(crate) usable: BTreeSet<IpAddr>,
    /// Addresses that it could hold, but leaves to a fitter peer.
    pub(crate) reserve: BTreeSet<IpAddr>,
    /// Addresses for which it requests promises. Leaving one out releases them.
    pub(crate) claims: BTreeSet<IpAddr>,
    /// Claimed addresses on its interfaces, and whether a majority has promised each.
    pub(crate) holds: BTreeMap<IpAddr, bool>,
    /// Addresses that have a hook, whose results it reports.
    pub(crate) hooks: BTreeSet<IpAddr>,
    /// Held addresses whose hook has not succeeded yet.
    pub(crate) attaching: BTreeSet<IpAddr>,
    /// Addresses that its hook has recently failed to attach.
    pub(crate) failing: BTreeSet<IpAddr>,
}
