//! `HeaderRegexp(name, expression)`: the expression matches somewhere in one of the headers of that name.

use ::http::HeaderName;
use pontoon_http::pattern::Pattern;

use super::header::{field_name, name_or_none};
use super::{Arguments, Matcher, MatcherError};
use crate::Target;
use crate::rule::Tree;

#[derive(Debug)]
pub(crate) struct HeaderRegexp {
    pub(super) name: Option<HeaderName>,
    pub(super) pattern: Pattern,
}

pub(super) fn build(arguments: Arguments<'_>) -> Result<Tree, MatcherError> {
    let [name, expression] = arguments else {
        return Err(MatcherError::Count { got: arguments.len(), expected: &[2] });
    };
    let pattern = Pattern::new(expression)
        .map_err(|source| MatcherError::Pattern { matcher: "HeaderRegexp", source })?;
    let matcher = HeaderRegexp { name: field_name(name), pattern };
    Ok(Tree::Is(Matcher::HeaderRegexp(Box::new(matcher))))
}

impl HeaderRegexp {
    /// As in a rule of v3; a name that no request can have is `?`.
    pub(super) fn arguments(&self) -> Vec<String> {
        vec![name_or_none(self.name.as_ref()), self.pattern.as_str().to_owned()]
    }

    pub(super) fn matches(&self, target: &Target<'_>) -> bool {
        self.name.as_ref().is_some_and(|name| {
            let mut values = target.header(name).iter();
            values.any(|value| self.pattern.is_match_bytes(value.as_bytes()))
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::matcher::testing::matches;
    use crate::testing::get;

    #[test]
    fn any_value_of_the_name_counts() {
        let head = get("h", "/").with_header("x-a", "abc").with_header("x-a", "v2");
        for (rule, is_match) in [
            ("HeaderRegexp(`X-A`, `^v[0-9]$`)", true),
            ("HeaderRegexp(`X-A`, `b`)", true),
            ("HeaderRegexp(`X-A`, `B`)", false),
            ("HeaderRegexp(`X-B`, `.*`)", false),
        ] {
            assert_eq!(matches(rule, &head), is_match, "{rule}");
        }
    }
}
