//! Inlines the credentials of the AI gateway and login middlewares from files and the environment, so that every peer has them.
//!
//! Only configuration files may reference them. Otherwise the author of a label or an API write could send any secret of this
//! machine to their own server.

use pontoon_config::value::FileOrContent;
use pontoon_dynamic::Configuration;
use pontoon_middleware::plugin::hub_names;
use serde_json::Value;

use super::inline::Inlined;

/// An unreadable reference stays unresolved, and its object reports the error.
pub(super) fn resolve(configuration: &mut Configuration, inlined: &mut Inlined) {
    let Some(http) = &mut configuration.http else { return };
    for target in http
        .services
        .values_mut()
        .filter_map(|service| service.ai.as_mut())
        .flat_map(|ai| &mut ai.targets)
    {
        for (option, name) in
            [("tokenfile", &mut target.token_file), ("tokenenv", &mut target.token_env)]
        {
            if let Some(token) = read(option, name, inlined) {
                target.token = token.into();
                name.clear();
            }
        }
    }
    let plugins = http
        .middlewares
        .values_mut()
        .filter_map(|middleware| middleware.plugin.as_mut())
        .flat_map(|plugin| &mut plugin.0);
    for (_, options) in plugins
        .filter(|(name, _)| hub_names::find(name).or_else(|| hub_names::find_login(name)).is_some())
    {
        walk(options, inlined);
    }
}

fn walk(options: &mut Value, inlined: &mut Inlined) {
    let Value::Object(members) = options else { return };
    let mut token = None;
    for (option, value) in &mut *members {
        let option = option.to_ascii_lowercase();
        match value.as_str().and_then(|name| read(&option, name, inlined)) {
            Some(text) if option.starts_with("token") => (token, *value) = (Some(text), "".into()),
            Some(text) => *value = text.into(),
            None => walk(value, inlined),
        }
    }
    members.extend(token.map(|token| ("token".to_owned(), token.into())));
}

fn read(option: &str, name: &str, inlined: &mut Inlined) -> Option<String> {
    let mut file = FileOrContent(name.to_owned());
    let text = match option {
        _ if !file.is_path() || name.starts_with('{') => return None,
        "tokenenv" => pontoon_config::machine::variable(name)?,
        "tokenfile" | "jwksfile" | "publickey" | "ca" | "certificateauthority" | "cert" | "key" => {
            inlined
                .content(&mut file)
                .inspect_err(|_| inlined.unread.push(name.to_owned()))
                .ok()?;
            file.0
        }
        _ => return None,
    };
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}
