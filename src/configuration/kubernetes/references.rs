//! The names of generated objects, and the rules for references between objects.

use pontoon_provider::labels::normalized;
use sha2::{Digest as _, Sha256};

/// The provider whose objects have a namespace and a name.
const CRD: &str = "@kubernetescrd";

/// The name of an object of Kubernetes among ours.
pub(crate) fn id(namespace: &str, name: &str) -> String {
    normalized(&format!("{namespace}-{name}"))
}

/// `TEXT-`, followed by 20 hex digits of the rule's hash.
pub(crate) fn hashed(text: &str, rule: &str) -> String {
    format!("{text}-{}", digest(rule))
}

/// A hash of 20 hex digits. Each part is length-prefixed, so that the input is unambiguous.
pub(crate) fn hash(parts: &[&str]) -> String {
    let mut text = String::new();
    for part in parts {
        text.push_str(&part.len().to_string());
        text.push(':');
        text.push_str(part);
    }
    digest(&text)
}

fn digest(text: &str) -> String {
    let digest = Sha256::digest(text.as_bytes());
    let start = digest.iter().take(10).fold(0_u128, |start, byte| start << 8 | u128::from(*byte));
    format!("{start:020x}")
}

/// Which references the options allow.
#[derive(Debug, Clone, Default)]
pub(crate) struct References {
    /// To objects of other namespaces.
    pub(crate) cross_namespace: bool,
    /// Namespaces whose objects may name those of other providers. Empty: all.
    pub(crate) cross_provider: Vec<String>,
}

impl References {
    /// The namespace that a reference from `own` means; `wanted` is empty where it names none.
    pub(crate) fn namespace<'a>(&self, own: &'a str, wanted: &'a str) -> Result<&'a str, String> {
        match wanted {
            "" => Ok(own),
            other if self.cross_namespace || other == own => Ok(other),
            other => Err(format!(
                "refers to the namespace `{other}`: set `allowCrossNamespace` to allow it"
            )),
        }
    }

    /// May an object of the namespace `own` use this name, which has a provider in it?
    pub(crate) fn check_absolute(&self, own: &str, name: &str) -> Result<(), String> {
        if !self.cross_namespace && name.ends_with(CRD) {
            return Err(format!(
                "refers to `{name}`, which may be in another namespace: name it without `{CRD}`, \
                 or set `allowCrossNamespace`"
            ));
        }
        if !self.cross_provider.is_empty() && !self.cross_provider.iter().any(|one| one == own) {
            return Err(format!(
                "refers to `{name}`, but `{own}` is not among `crossProviderNamespaces`"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_traefiks() {
        assert_eq!(id("default", "my.app"), "default-my-app");
        let rule = "Host(`foo.com`) && PathPrefix(`/bar`)";
        assert_eq!(hashed("default-test-route", rule), "default-test-route-6b204d94623b3df4370c");
        assert_ne!(hash(&["a-b", "c"]), hash(&["a", "b-c"]));
        assert_ne!(hash(&["a", "1:b"]), hash(&["a1:", "b"]));
    }

    #[test]
    fn references_leave_their_namespace_only_where_allowed() {
        let strict = References::default();
        assert_eq!(strict.namespace("a", "").unwrap(), "a");
        strict.check_absolute("a", "m@file").unwrap();
        for error in [
            strict.namespace("a", "b").err(),
            strict.check_absolute("a", "b-m@kubernetescrd").err(),
        ] {
            let error = error.unwrap();
            assert!(error.contains("allowCrossNamespace"), "{error}");
        }
        let open = References { cross_namespace: true, cross_provider: vec!["b".to_owned()] };
        assert_eq!(open.namespace("a", "b").unwrap(), "b");
        let error = open.check_absolute("a", "m@file").unwrap_err();
        assert!(error.contains("crossProviderNamespaces"), "{error}");
        open.check_absolute("b", "m@file").unwrap();
    }
}
