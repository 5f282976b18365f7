//! All flags of the startup configuration, as its types describe them: for the manual page and for completion.

use pontoon_config::decode::empty::may_be_empty;
use serde_json::Value;

use super::Startup;

/// The placeholder for a user-defined name in a flag.
pub const NAME: &str = "NAME";

/// One option.
pub struct Flag {
    /// Without dashes: `entryPoints.NAME.address`.
    pub path: String,
    /// It needs no value.
    pub is_switch: bool,
    /// In one line.
    pub description: String,
}

/// All flags, in the order of the options.
pub fn all() -> Vec<Flag> {
    let root = schemars::schema_for!(Startup).to_value();
    let description = "The startup configuration file. If it is set, other flags are ignored.";
    let file = Flag {
        path: "configFile".to_owned(),
        is_switch: false,
        description: description.to_owned(),
    };
    let mut flags = vec![file];
    collect(&root, &root, "", "", &mut flags);
    flags
}

/// The definition that `schema` refers to, be it optional or not.
pub(crate) fn reference(schema: &Value) -> Option<&str> {
    schema.pointer("/anyOf/0").unwrap_or(schema)["$ref"].as_str()?.strip_prefix("#/$defs/")
}

fn resolved<'a>(root: &'a Value, schema: &'a Value) -> &'a Value {
    reference(schema).and_then(|name| root["$defs"].get(name)).unwrap_or(schema)
}

fn collect(root: &Value, schema: &Value, path: &str, description: &str, flags: &mut Vec<Flag>) {
    let schema = resolved(root, schema);
    let flag = |is_switch| Flag {
        path: path.to_owned(),
        is_switch,
        description: description.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    if let Some(named) = schema.get("additionalProperties").filter(|it| **it != false) {
        collect(root, named, &format!("{path}.{NAME}"), description, flags);
    } else if resolved(root, &schema["items"])["type"] == "object" {
        collect(root, &schema["items"], &format!("{path}[0]"), description, flags);
    } else if schema["type"] == "object" {
        if may_be_empty(&path.replace(&format!(".{NAME}"), "")) {
            flags.push(flag(true));
        }
        for (key, field) in schema["properties"].as_object().into_iter().flatten() {
            let description = field["description"].as_str().unwrap_or_default();
            collect(
                root,
                field,
                format!("{path}.{key}").trim_start_matches('.'),
                description,
                flags,
            );
        }
    } else {
        flags.push(flag(schema.pointer("/type/0").unwrap_or(&schema["type"]) == "boolean"));
    }
}

#[cfg(test)]
mod tests {
    use pontoon_config::decode::{Root, document};
    use pontoon_config::node::flags;

    use super::*;

    #[test]
    fn the_decoder_takes_each_flag() {
        let all = all();
        assert!(all.len() > 400, "{}", all.len());
        for Flag { path, is_switch, .. } in all.iter().skip(1) {
            let values: &[&str] = if *is_switch {
                &[""]
            } else {
                &["=1", "=keep", "=minimal", "=leader", "=open", "=json"]
            };
            let is_taken = |value: &&str| {
                let given = flags(&[format!("--{path}{value}")]).unwrap().handmade();
                document::<Startup>(&given, Root::Strict).is_ok()
            };
            assert!(values.iter().any(is_taken), "{path}");
        }
    }
}
