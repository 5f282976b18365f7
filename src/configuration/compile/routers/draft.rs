//! A router that is being compiled, and what it is compiled from.

use std::sync::Arc;

use pontoon_config::reason::Reason;
use pontoon_config::text::{Text, Texts};
use pontoon_router::Rule;
use pontoon_router::options::{Observability, Options};

use super::compiled::parents;
use crate::object_report::Status;
use crate::objects::Objects;
use crate::settings::Settings;
use crate::source::Sources;
use crate::tls::Tls;

/// The inputs for compiling routers.
pub(crate) struct Context<'a> {
    pub sources: &'a Sources,
    pub settings: &'a Settings,
    pub tls: &'a Tls,
    pub objects: &'a Objects<'a>,
    pub maintenance: &'a pontoon_middleware::maintenance::Routers,
}

/// A router being compiled: options with the entry point's model applied.
#[derive(Clone)]
pub(crate) struct Draft {
    pub name: Arc<str>,
    pub origin: Arc<str>,
    pub provider: Arc<str>,
    pub original: Arc<Options>,
    pub options: Arc<Options>,
    pub entry_points: Texts,
    pub(crate) observed: Observability,
    pub rule: Option<Arc<Rule>>,
    pub hosts: Vec<String>,
    /// Qualified name of its TLS options.
    pub tls_options: Text,
    pub status: Status,
    pub errors: Vec<Reason>,
    pub using: Vec<Text>,
    pub(crate) withheld: bool,
}

impl Draft {
    /// Whether it is a child router.
    pub(crate) fn is_layered(&self) -> bool {
        !self.original.parent_refs.is_empty()
    }

    /// The qualified names of its configured parents.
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
