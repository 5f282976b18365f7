//! The directive `rewrite`, as one step for the requests that its expression matches.

use pontoon_http::pattern::Pattern;
use serde_json::json;

use super::{Reader, Reply, Step, unsupported};
use crate::ingress_nginx::locations::{Action, matcher, stem};
use crate::ingress_nginx::middlewares::{Named, groups};
use crate::ingress_nginx::place::substitute;

/// The usual expressions for all paths.
const MATCHING_ALL: [&str; 9] =
    ["^", "^/", ".*", "(.*)", "^(.*)", "^(.*)$", "^/(.*)", "^/(.*)$", "^.*$"];

#[derive(Clone)]
pub(in crate::ingress_nginx) struct Rewrite {
    regex: String,
    replacement: String,
    pub(in crate::ingress_nginx) flag: Flag,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::ingress_nginx) enum Flag {
    /// The following directives see the new path. Then it is like `Last`.
    None,
    /// The new path selects the location.
    Last,
    /// The request stays in its location.
    Break,
    Redirect,
    Permanent,
}

impl Rewrite {
    pub(in crate::ingress_nginx) fn middleware(&self) -> Named {
        let flag = match self.flag {
            Flag::None | Flag::Last | Flag::Break => "break",
            Flag::Redirect => "redirect",
            Flag::Permanent => "permanent",
        };
        let options = json!({
            "regex": self.regex,
            "replacement": self.replacement,
            "forwardedPrefix": "",
            "nginxFlag": flag,
        });
        ("rewrite", json!({"replacePathRegex": options}))
    }

    /// Whether `later` may apply to a path that this one has made.
    fn may_lead_to(&self, later: &Step) -> bool {
        let Some(regex) = &later.regex else { return true };
        let path = self.replacement.split('?').next().unwrap_or_default();
        let Some((start, _)) = path.split_once('$') else {
            return Pattern::new(regex).ok().is_none_or(|pattern| pattern.is_match(path));
        };
        start.starts_with(stem(regex)) || stem(regex).starts_with(start)
    }
}

impl Reader<'_> {
    /// A `rewrite` that cannot be followed rejects the requests that it might match.
    pub(super) fn rewrite(&self, regex: &str, arguments: &[&str]) -> Step {
        let (regex, action) = match Pattern::new(regex) {
            Ok(_) => (regex.to_owned(), self.action(regex, arguments)),
            Err(error) => (format!("^{}", stem(regex)), Err(format!("{error}; use RE2 syntax"))),
        };
        let step = Step::always(action.unwrap_or_else(Action::Reject));
        if MATCHING_ALL.contains(&regex.as_str()) {
            return step;
        }
        Step { condition: matcher("PathRegexp", &regex), regex: Some(regex), ..step }
    }

    fn action(&self, regex: &str, arguments: &[&str]) -> Result<Action, String> {
        let (replacement, flag) = match *arguments {
            [replacement] => (replacement, Flag::None),
            [replacement, "last"] => (replacement, Flag::Last),
            [replacement, "break"] => (replacement, Flag::Break),
            [replacement, "redirect"] => (replacement, Flag::Redirect),
            [replacement, "permanent"] => (replacement, Flag::Permanent),
            _ => return Err(unsupported("rewrite")),
        };
        let is_url =
            ["http://", "https://", "$scheme"].iter().any(|it| replacement.starts_with(it));
        let flag = if is_url && flag != Flag::Permanent { Flag::Redirect } else { flag };
        let replacement =
            substitute(&groups(replacement), |name| self.variables.get(name).cloned());
        let is_group = |name: &str| matches!(name.as_bytes(), [b'0'..=b'9']);
        self.place
            .template(&substitute(&replacement, |name| is_group(name).then(|| "/".into())))?;
        let replacement = self.place.filled(&replacement).replace(char::is_control, " ");
        let rewrite = Rewrite { regex: regex.to_owned(), replacement, flag };
        Ok(match flag {
            Flag::None | Flag::Last | Flag::Break => Action::Rewrite(rewrite),
            Flag::Redirect => Action::Reply(Reply { rewrite: Some(rewrite), ..Reply::new(302) }),
            Flag::Permanent => Action::Reply(Reply { rewrite: Some(rewrite), ..Reply::new(301) }),
        })
    }
}

/// A request takes only one step. So a `rewrite` without a flag rejects its requests if a later step may apply to its result.
pub(super) fn reject_chains(mut steps: &mut [Step]) {
    while let [step, later @ ..] = steps {
        if let Action::Rewrite(rewrite) = &step.action
            && rewrite.flag == Flag::None
            && later.iter().any(|it| rewrite.may_lead_to(it))
        {
            let problem =
                "a later directive may apply to the result of a `rewrite`: add `last` or `break`";
            step.action = Action::Reject(problem.to_owned());
        }
        steps = later;
    }
}
