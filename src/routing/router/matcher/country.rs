//! `Country(code)`: the client, also behind a trusted proxy, is in that country.

use pontoon_http::geo;

use super::{Arguments, Matcher, MatcherError, any_of};
use crate::Target;
use crate::rule::Tree;

#[derive(Debug)]
pub(crate) struct Country(geo::Country);

pub(super) fn build(arguments: Arguments<'_>) -> Result<Tree, MatcherError> {
    any_of(arguments, |code| Ok(Matcher::Country(Country(geo::Country::parse(code)?))))
}

impl Country {
    /// As in a rule of v3.
    pub(super) fn arguments(&self) -> Vec<String> {
        vec![self.0.as_str().to_owned()]
    }

    pub(super) fn matches(&self, target: &Target<'_>) -> bool {
        target.country() == Some(self.0)
    }
}
