//! The condition of an `if`, as a router's matcher.

use pontoon_config::quote::{literal, quoted};
use pontoon_http::pattern::Pattern;

use crate::ingress_nginx::locations::{matcher, stem};

/// `words` are those between `if` and its block. `None` if no matcher means the same.
pub(super) fn translate(words: &[&str]) -> Option<String> {
    let [variable, operator, operand] = comparison(words)?;
    let (negation, operator) = operator.strip_prefix('!').map_or(("", operator), |it| ("!", it));
    let regex = match operator {
        "=" if !operand.contains('$') => format!("^{}$", literal(operand)),
        "~" => operand.to_owned(),
        "~*" => format!("(?i){operand}"),
        _ => return None,
    };
    let pattern = Pattern::new(&regex).ok().filter(|_| regex.is_ascii())?;
    let positive = match variable {
        "$uri" => matcher("PathRegexp", &regex),
        "$request_uri" if operator != "=" && is_path_prefix(operand) => {
            matcher("PathRegexp", &regex)
        }
        "$host" if !pattern.is_match("") => matcher("HostRegexp", &regex),
        "$request_method" => {
            let methods = operand.trim_start_matches(['^', '(']).trim_end_matches([')', '$']);
            let each = methods.split('|').map(|method| {
                let is_name =
                    !method.is_empty() && method.bytes().all(|it| it.is_ascii_uppercase());
                is_name.then(|| matcher("Method", method))
            });
            each.collect::<Option<Vec<_>>>()?.join(" || ")
        }
        _ => {
            let name = variable.strip_prefix("$http_").filter(|name| *name != "host")?;
            let name = quoted(http::HeaderName::try_from(name.replace('_', "-")).ok()?.as_str());
            let present = format!("HeaderRegexp({name}, {})", quoted(&regex));
            // To nginx, a missing header is empty.
            if pattern.is_match("") {
                format!("{present} || !HeaderRegexp({name}, \"^\")")
            } else {
                present
            }
        }
    };
    Some(format!("{negation}({positive})"))
}

/// A matcher for at least the requests that meet a condition which [`translate`] cannot express; empty for all.
pub(super) fn reach(words: &[&str]) -> String {
    let regex = match comparison(words) {
        Some(["$uri" | "$request_uri", "~" | "~*", operand]) => operand.to_owned(),
        Some(["$uri" | "$request_uri", "=", operand]) => format!("^{}", literal(operand)),
        _ => return String::new(),
    };
    match stem(&regex) {
        "" | "/" => String::new(),
        stem => matcher("PathRegexp", &format!("(?i)^{stem}")),
    }
}

/// The variable, the operator and the operand.
fn comparison<'a>(words: &[&'a str]) -> Option<[&'a str; 3]> {
    let mut words = words.to_vec();
    let first = words.first_mut()?;
    *first = first.strip_prefix('(')?;
    let last = words.last_mut()?;
    *last = last.strip_suffix(')')?;
    let words = words.strip_prefix(&[""]).unwrap_or(&words);
    words.strip_suffix(&[""]).unwrap_or(words).try_into().ok()
}

/// Whether the query cannot affect a match.
fn is_path_prefix(regex: &str) -> bool {
    let is_literal = |letter: char| letter.is_ascii_alphanumeric() || "/-_".contains(letter);
    regex.strip_prefix('^').is_some_and(|rest| rest.chars().all(is_literal))
}
