//! `Model(name)`: the `model` of the request's JSON body is `name`, in which `*` stands for any text.
//!
//! Traefik Hub: AI gateway. A body is read only where the choice of a router comes to depend on it.

use pontoon_base::wildcard;

use super::{Arguments, Matcher, MatcherError, any_of};
use crate::Target;
use crate::rule::Tree;

#[derive(Debug)]
pub(crate) struct Model(Box<str>);

pub(super) fn build(arguments: Arguments<'_>) -> Result<Tree, MatcherError> {
    any_of(arguments, |name| Ok(Matcher::Model(Model(name.into()))))
}

impl Model {
    /// As in a rule of v3.
    pub(super) fn arguments(&self) -> Vec<String> {
        vec![self.0.to_string()]
    }

    pub(super) fn matches(&self, target: &Target<'_>) -> bool {
        let model = target.model();
        !model.is_empty() && wildcard::matches(&self.0, model)
    }
}
