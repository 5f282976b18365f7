//! Checks the secrets of a write: that none is the text of a template, and whether one is replaced.

use std::collections::BTreeSet;

use pontoon_config::secret::Mark;
use pontoon_feature::api::problem::{FieldError, Problem};
use pontoon_http::url::{LOGIN, map_secrets};

use super::document::{CERTIFICATES, Desired, Difference, Stored, path_of};
use super::mask::{Masker, shape_of};

/// A header or query parameter with one of these in its name is taken for a credential.
const CREDENTIAL_NAMES: [&str; 9] =
    ["auth", "cookie", "credential", "jwt", "key", "pass", "secret", "sig", "token"];
const RESPONSE_OPTIONS: [&str; 3] = ["customResponseHeaders", "respond", "responseHeaderModifier"];
const RANDOM_BYTES_MIN: usize = 16;
const HINT: &str = "`pontoon apply` expands templates; otherwise send the value itself";

/// A string in an object.
struct Leaf {
    /// The names that lead to it.
    path: Vec<String>,
    mark: Mark,
    text: String,
}

impl Leaf {
    fn all(masker: &Masker, key: &str, object: &[u8]) -> Vec<Self> {
        let (mut object, mut leaves) =
            (serde_json::from_slice(object).unwrap_or_default(), Vec::new());
        masker.each_marked(shape_of(key), &mut object, &mut |path, mark, leaf| {
            let text = leaf.as_str().map_or_else(|| leaf.to_string(), str::to_owned);
            leaves.push(Self { path: path.to_vec(), mark, text });
        });
        leaves
    }

    fn place(&self, key: &str) -> String {
        format!("{}.{}", path_of(key), self.path.join("."))
    }

    /// The parts of it that grant access. Responses hide more than that, such as the value of any custom header.
    fn credentials(&self) -> Vec<String> {
        let is_credential = match self.mark {
            Mark::Credential | Mark::PrivateFile | Mark::Plugins => true,
            Mark::Private => self.path != ["respond", "body"],
            Mark::Headers => {
                let is_response =
                    self.path.iter().any(|name| RESPONSE_OPTIONS.contains(&name.as_str()));
                self.path.last().is_some_and(|name| names_credential(name))
                    || (!is_response && looks_random(&self.text))
            }
            Mark::Public | Mark::File | Mark::Reference | Mark::Url | Mark::CredentialUrl => false,
        };
        let mut found = Vec::new();
        if is_credential && !self.text.is_empty() {
            found.push(self.text.clone());
        } else if matches!(self.mark, Mark::Url | Mark::CredentialUrl) {
            map_secrets(&self.text, |part, value| {
                found.extend((part == LOGIN || names_credential(part)).then(|| value.to_owned()));
                String::new()
            });
        }
        found
    }

    /// Plugins render some options for each request, such as headers made of a user's claims. Those cannot read the environment.
    fn may_be_template(&self) -> bool {
        let is_header = |name: &String| name.to_ascii_lowercase().contains("header");
        self.path.first().is_some_and(|kind| kind == "plugin")
            && (matches!(self.mark, Mark::Private | Mark::Headers)
                || self.path.iter().skip(2).any(is_header))
    }
}

/// Rejects objects in which a secret is an unexpanded template, which anybody who can read the file would know. Returns warnings
/// for other options that were evidently meant to be expanded.
pub(super) fn reject_templates(masker: &Masker, objects: &Desired) -> Result<Vec<String>, Problem> {
    let (mut errors, mut warnings) = (Vec::new(), Vec::new());
    for (key, object) in
        objects.iter().filter(|(_, it)| str::from_utf8(it).is_ok_and(|it| it.contains("{{")))
    {
        for leaf in Leaf::all(masker, key, object) {
            let reads_environment = actions(&leaf.text).any(|action| {
                action
                    .split([' ', '\t', '(', ')', '|', '"', '`'])
                    .any(|it| matches!(it, "env" | "expandenv"))
            });
            let is_credential = !leaf.may_be_template()
                && leaf.credentials().iter().any(|it| actions(it).next().is_some());
            // A rule may compare a header with a secret.
            if is_credential
                || (reads_environment && (leaf.mark != Mark::Public || leaf.path == ["rule"]))
            {
                let error = FieldError::new(
                    leaf.place(key),
                    "an unexpanded template, `{{ … }}`, cannot be a secret",
                );
                errors.push(error.with_hint(Some(HINT.to_owned())));
            } else if reads_environment {
                warnings
                    .push(format!("{}: the template is stored as text; {HINT}", leaf.place(key)));
            }
        }
    }
    if errors.is_empty() { Ok(warnings) } else { Err(Problem::invalid(&errors)) }
}

/// An option whose credential a write replaces or deletes.
pub(super) fn replaced(
    masker: &Masker,
    stored: &Stored,
    difference: &Difference,
) -> Option<String> {
    let credentials = |key: &str| -> BTreeSet<String> {
        let leaves = difference.set.get(key).map(|object| Leaf::all(masker, key, object));
        leaves.iter().flatten().flat_map(Leaf::credentials).collect()
    };
    // A certificate gets another number when one is inserted before it.
    let certificates = difference.set.keys().filter(|key| key.starts_with(CERTIFICATES));
    let private_keys: BTreeSet<String> = certificates.flat_map(|key| credentials(key)).collect();
    difference.set.keys().chain(&difference.deleted).find_map(|key| {
        let (before, kept) = (stored.get(key.as_str())?, credentials(key));
        let is_gone = |it: &String| !kept.contains(it) && !private_keys.contains(it);
        let mut leaves = Leaf::all(masker, key, &before.bytes).into_iter();
        Some(leaves.find(|leaf| leaf.credentials().iter().any(is_gone))?.place(key))
    })
}

/// What stands between each `{{` and the next `}}`.
fn actions(text: &str) -> impl Iterator<Item = &str> {
    text.split("{{").skip(1).filter_map(|rest| Some(rest.split_once("}}")?.0))
}

fn looks_random(text: &str) -> bool {
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"+/=_-".contains(c));
    words.any(|word| word.len() >= RANDOM_BYTES_MIN && word.contains(|c: char| c.is_ascii_digit()))
}

fn names_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    !name.starts_with("access-control-") && CREDENTIAL_NAMES.iter().any(|part| name.contains(part))
}
