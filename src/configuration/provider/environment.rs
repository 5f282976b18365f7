//! The environment variables that a source's clients use for unset options.

use std::path::Path;

use pontoon_config::machine;
use pontoon_config::value::{ClientTls, FileOrContent, boolean, read_text};

/// Variables by name; an empty one is none.
pub(super) struct Environment<'a>(pub(super) &'a dyn Fn(&str) -> Option<String>);

impl Environment<'static> {
    /// The process's environment.
    pub(super) const OWN: Self = Self(&machine::variable);
}

/// The names of a client's TLS variables.
pub(super) struct TlsNames {
    pub(super) ca: &'static str,
    /// A directory of CAs.
    pub(super) ca_path: &'static str,
    pub(super) cert: &'static str,
    pub(super) key: &'static str,
    pub(super) server_name: &'static str,
}

impl Environment<'_> {
    pub(super) fn get(&self, name: &str) -> Option<String> {
        (self.0)(name).filter(|value| !value.is_empty())
    }

    /// `set`, or else the variable; empty if both are unset.
    pub(super) fn or(&self, set: &str, name: &str) -> String {
        if set.is_empty() { self.get(name).unwrap_or_default() } else { set.to_owned() }
    }

    /// Parses a boolean variable as Go does; `None` if it is not one.
    pub(super) fn flag(&self, name: &str) -> Option<bool> {
        boolean(self.get(name)?.trim())
    }

    /// Name and password, with a colon between them.
    pub(super) fn name_and_password(&self, name: &str) -> Option<(String, String)> {
        let pair = self.get(name)?;
        let (name, password) = pair.split_once(':').unwrap_or((&pair, ""));
        Some((name.to_owned(), password.to_owned()))
    }

    /// The TLS settings from the environment.
    pub(super) fn tls(&self, names: &TlsNames, skips_verify: bool) -> Result<ClientTls, String> {
        let file = |name: &str| FileOrContent(self.get(name).unwrap_or_default());
        let ca = match (file(names.ca), self.get(names.ca_path)) {
            (ca, Some(directory)) if ca.is_empty() => {
                let found = authorities(Path::new(&directory));
                FileOrContent(
                    found.map_err(|error| format!("{}: `{directory}`: {error}", names.ca_path))?,
                )
            }
            (ca, _) => ca,
        };
        Ok(ClientTls {
            ca,
            cert: file(names.cert),
            key: file(names.key),
            insecure_skip_verify: skips_verify,
            server_name: self.get(names.server_name).unwrap_or_default(),
            ..ClientTls::default()
        })
    }
}

/// The certificates in the files of a directory.
fn authorities(directory: &Path) -> std::io::Result<String> {
    let mut files = machine::list(directory)?;
    files.retain(|file| machine::path(file).is_file());
    let texts = files.iter().map(read_text).collect::<std::io::Result<Vec<_>>>()?;
    Ok(texts.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_say_yes_and_no_as_go_reads_it() {
        let parsed = |value: &'static str| Environment(&move |_| Some(value.to_owned())).flag("X");
        assert_eq!(["1", "T", "True", " true "].map(parsed), [Some(true); 4]);
        assert_eq!(["0", "f", "FALSE"].map(parsed), [Some(false); 3]);
        assert_eq!(["", "yes", "tRUE"].map(parsed), [None; 3]);
    }

    #[test]
    fn cas_may_be_the_files_of_a_directory() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["b.pem", "a.pem"] {
            std::fs::write(directory.path().join(name), format!("-----BEGIN {name}")).unwrap();
        }
        let path = directory.path().display().to_string();
        let names = TlsNames { ca: "CA", ca_path: "CAPATH", cert: "C", key: "K", server_name: "N" };
        let variable = |name: &str| (name == "CAPATH").then(|| path.clone());
        let tls = Environment(&variable).tls(&names, false).unwrap();
        assert_eq!(tls.ca.as_str(), "-----BEGIN a.pem\n-----BEGIN b.pem");
    }
}
