//! The `modelsFile` of AI services, merged into their `models` so that every peer has the same prices.

use pontoon_config::decode::{self, Root};
use pontoon_config::encoding::list_items;
use pontoon_config::node::{Document, Format};
use pontoon_config::value::FileOrContent;
use pontoon_dynamic::Configuration;
use serde::de::DeserializeOwned;

use super::inline::Inlined;

/// A file that cannot be used stays a name, which disables the service unless it has worked before.
pub(super) fn resolve(configuration: &mut Configuration, inlined: &mut Inlined) {
    let Some(http) = &mut configuration.http else { return };
    for (name, service) in &mut http.services {
        let Some(ai) = service.ai.as_mut().filter(|ai| !ai.models_file.is_empty()) else {
            continue;
        };
        match read(&ai.models_file, inlined) {
            Ok(listed) => {
                let own = std::mem::replace(&mut ai.models, listed);
                ai.models.extend(own);
                ai.models_file.clear();
            }
            Err(problem) => {
                inlined.problems.push(format!("http.services.{name}.ai.modelsFile: {problem}"));
                inlined.unread.push(ai.models_file.clone());
            }
        }
    }
}

fn read<T: DeserializeOwned>(path: &str, inlined: &mut Inlined) -> Result<T, String> {
    let mut file = FileOrContent(path.to_owned());
    inlined.content(&mut file)?;
    // A truncated file must not silently bring the built-in prices back.
    if list_items(&file.0).next().is_none() {
        return Err(format!("{path}: the file is empty; write `{{}}` for no entries"));
    }
    let format = if path.to_ascii_lowercase().rsplit('.').next() == Some("json") {
        Format::Json
    } else {
        Format::Yaml
    };
    let document = Document::parse(path, &file.0, format).map_err(|error| error.to_string())?;
    decode::document(&document, Root::Strict).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_models_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("models.yml");
        let entries = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read::<std::collections::BTreeMap<String, String>>(
                path.to_str().unwrap(),
                &mut Inlined::default(),
            )
        };
        for text in ["", "\u{feff} \r\n", "# Prices\n"] {
            assert!(entries(text).unwrap_err().contains("the file is empty"), "{text:?}");
        }
        assert!(entries("{}").unwrap().is_empty());
    }
}
