//! A router that is being compiled, and what it is compiled from.

use std::sync::Arc;

use super::compiled::parents;
use crate::compile::object_report::Status;
use crate::compile::objects::Objects;
use crate::compile::settings::Settings;
use crate::compile::source::Sources;
use crate::compile::tls::Tls;
use crate::config::reason::Reason;
use crate::config::text::{Text, Texts};
use crate::router::Rule;
use crate::router::options::{Observability, Options};

/// What routers are compiled from.
pub(crate) struct Context<'a> {
    pub(crate) sources: &'a Sources,
    pub(crate) settings: &'a Settings,
    pub(crate) tls: &'a Tls,
    pub(crate) objects: &'a Objects<'a>,
}

/// A router on its way: options with the entry point's model applied.
#[derive(Clone)]
pub(crate) struct Draft {
    pub(crate) name: Arc<str>,
    pub(crate) origin: Arc<str>,
    pub(crate) provider: Arc<str>,
    pub(crate) original: Arc<Options>,
    pub(crate) options: Arc<Options>,
    pub(crate) entry_points: Texts,
    pub(crate) observed: Observability,
    pub(crate) rule: Option<Arc<Rule>>,
    pub(crate) hosts: Vec<String>,
    /// Qualified name of its TLS options.
    pub(crate) tls_options: Text,
    pub(crate) status: Status,
    pub(crate) errors: Vec<Reason>,
    pub(crate) using: Vec<Text>,
    pub(crate) withheld: bool,
}

impl Draft {
    /// True if it stands below others.
    pub(crate) fn is_layered(&self) -> bool {
        !self.original.parent_refs.is_empty()
    }

    /// Qualified names of the routers that it is written to stand below.
    pub(crate) fn parents(&self) -> Vec<String> {
        parents(&self.original, &self.provider).collect()
    }

    pub(crate) fn disable(&mut self, error: impl Into<Reason>) {
        self.status = Status::Disabled;
        self.errors.push(error.into());
    }

    pub(crate) fn warn(&mut self, error: impl Into<Reason>) {
        self.status = self.status.max(Status::Warning);
        self.errors.push(error.into());
    }
}
