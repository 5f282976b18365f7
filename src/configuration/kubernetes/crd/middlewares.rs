//! `Middleware` and `MiddlewareTCP`: as in the dynamic configuration, except that they reference secrets and other objects.

use std::collections::BTreeMap;

use pontoon_middleware::plugin;
use pontoon_middleware::plugin::config::SECRET_URN;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::Context;
use super::resources::{Backend, Middleware, MiddlewareTcp, Reference};
use super::services::Target;
use crate::core::ConfigMap;
use crate::draft::{Draft, MIDDLEWARES, SERVICES, TCP_MIDDLEWARES};
use crate::names::Bearer;
use crate::objects::Object;
use crate::secrets;

/// As [`SECRET_URN`], for an entry of a config map.
const MAP_URN: &str = "urn:k8s:configmap:";

/// A middleware of the cluster, with its name in the document.
#[derive(Clone, Copy)]
struct Named<'a> {
    object: &'a Object<Middleware>,
    name: &'a str,
}

impl Context<'_> {
    pub(super) fn middleware(&self, object: &Object<Middleware>, draft: &mut Draft) {
        let (namespace, name) = (&object.meta.namespace, &object.meta.name);
        let own = self.name::<Middleware>(MIDDLEWARES, namespace, name);
        let options = object.spec.iter().map(|(kind, options)| {
            let made = self.options(Named { object, name: &own }, kind, options, draft);
            Ok((kind.clone(), made.map_err(|problem| format!("`{kind}`: {problem}"))?))
        });
        match options.collect::<Result<Map<_, _>, String>>() {
            Ok(options) => draft.put(MIDDLEWARES, own, Value::Object(options)),
            Err(problem) => draft.problem("Middleware", namespace, name, problem),
        }
    }

    fn options(
        &self,
        middleware: Named<'_>,
        kind: &str,
        options: &Value,
        draft: &mut Draft,
    ) -> Result<Value, String> {
        let Named { object, name: own } = middleware;
        let namespace = &object.meta.namespace;
        let mut options = options.clone();
        let Value::Object(members) = &mut options else { return Ok(options) };
        match kind {
            "basicAuth" | "digestAuth" => {
                let secret: String = take(members, "secret")?;
                // Files are none of a cluster's user's business.
                members.remove("usersFile");
                let users = secrets::users(self.objects, namespace, &secret)?;
                members.insert("users".to_owned(), users.into());
            }
            "chain" => {
                let references: Vec<Reference> = take(members, "middlewares")?;
                let names = self.middlewares(namespace, &references)?;
                members.insert("middlewares".to_owned(), names.into());
            }
            "errors" => {
                self.name_service(object, members, &format!("{own}-errorpage-service"), draft)?;
            }
            "tap" => {
                for side in ["request", "response"] {
                    if let Some(Value::Object(side_options)) = members.get_mut(side) {
                        let name = format!("{own}-tap-{side}-service");
                        self.name_service(object, side_options, &name, draft)?;
                    }
                }
            }
            "forwardAuth" => self.client_tls(namespace, members)?,
            "rateLimit" => {
                if let Some(Value::Object(redis)) = members.get_mut("redis") {
                    self.client_tls(namespace, redis)?;
                    let secret: String = take(redis, "secret")?;
                    if !secret.is_empty() {
                        let (user, password) = secrets::login(self.objects, namespace, &secret)?;
                        redis.insert("username".to_owned(), user.into());
                        redis.insert("password".to_owned(), password.into());
                    }
                }
            }
            "plugin" => {
                let mut named = Vec::new();
                // Secrets stay named, for readers of the API; the plugin gets their values separately.
                let mut add = |text: &mut String, secret: &str| {
                    named.push(json!({"name": text, "value": secret}));
                };
                members.values_mut().try_for_each(|it| self.resolve(namespace, it, &mut add))?;
                if !named.is_empty() {
                    members.insert(plugin::SECRETS.to_owned(), named.into());
                }
            }
            _ => {}
        }
        Ok(options)
    }

    /// Replaces the reference in `service` with a service name. A generated service is called `name`.
    fn name_service(
        &self,
        object: &Object<Middleware>,
        options: &mut Map<String, Value>,
        name: &str,
        draft: &mut Draft,
    ) -> Result<(), String> {
        let backend: Backend = take(options, "service")?;
        let service = match self.backend(&object.meta.namespace, &backend)? {
            Target::New(_, made) => {
                let bearer = Bearer::of("Middleware", &object.meta);
                let name = self.names.of(SERVICES, bearer, name.to_owned(), name);
                draft.put(SERVICES, name.clone(), made);
                name
            }
            Target::Known(name) => name,
        };
        options.insert("service".to_owned(), service.into());
        Ok(())
    }

    pub(super) fn tcp_middleware(&self, object: &Object<MiddlewareTcp>, draft: &mut Draft) {
        let (namespace, name) = (&object.meta.namespace, &object.meta.name);
        let name = self.name::<MiddlewareTcp>(TCP_MIDDLEWARES, namespace, name);
        draft.put(TCP_MIDDLEWARES, name, object.spec.clone());
    }

    /// Replaces the secret names in a client's `tls` with their contents.
    fn client_tls(&self, namespace: &str, options: &mut Map<String, Value>) -> Result<(), String> {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
        struct Tls {
            ca_secret: String,
            cert_secret: String,
            insecure_skip_verify: bool,
            /// It has no meaning for a client, but old objects contain it.
            #[serde(rename = "caOptional")]
            _ca_optional: Value,
        }
        if !options.contains_key("tls") {
            return Ok(());
        }
        let tls: Tls = take(options, "tls")?;
        let mut made = json!({"insecureSkipVerify": tls.insecure_skip_verify});
        if !tls.ca_secret.is_empty() {
            made["ca"] = secrets::authorities(self.objects, namespace, &tls.ca_secret)?.into();
        }
        if !tls.cert_secret.is_empty() {
            let (certificate, key) = secrets::pair(self.objects, namespace, &tls.cert_secret)?;
            made["cert"] = certificate.into();
            made["key"] = key.into();
        }
        options.insert("tls".to_owned(), made);
        Ok(())
    }

    /// Recursively replaces references to config maps with their contents. `on_secret` receives each reference to a secret's
    /// entry, and that entry.
    pub(super) fn resolve(
        &self,
        namespace: &str,
        value: &mut Value,
        on_secret: &mut dyn FnMut(&mut String, &str),
    ) -> Result<(), String> {
        match value {
            Value::String(text) => {
                let urn = [SECRET_URN, MAP_URN].into_iter().find(|urn| text.starts_with(urn));
                let Some(urn) = urn else { return Ok(()) };
                let place = text.strip_prefix(urn).and_then(|place| place.split_once(':'));
                let (name, entry) =
                    place.ok_or_else(|| format!("`{text}`: write `{urn}NAME:ENTRY`"))?;
                if urn == SECRET_URN {
                    let secret = secrets::entry(self.objects, namespace, name, entry)?;
                    on_secret(text, &secret);
                    return Ok(());
                }
                let map = self.objects.get::<ConfigMap>(namespace, name);
                let found = map.and_then(|map| map.data.get(entry));
                *text = found.cloned().ok_or_else(|| {
                    format!("config map `{namespace}/{name}`: not found, or without `{entry}`")
                })?;
                Ok(())
            }
            Value::Array(items) => {
                items.iter_mut().try_for_each(|it| self.resolve(namespace, it, on_secret))
            }
            Value::Object(members) => {
                members.values_mut().try_for_each(|item| self.resolve(namespace, item, on_secret))
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
        }
    }
}

/// Takes a member out; its default where it is absent.
fn take<T: DeserializeOwned + Default>(
    members: &mut Map<String, Value>,
    key: &str,
) -> Result<T, String> {
    let Some(value) = members.remove(key) else { return Ok(T::default()) };
    serde_json::from_value(value).map_err(|error| format!("`{key}`: {error}"))
}

/// The members of a spec that are the same in the dynamic configuration.
pub(super) fn rest(spec: &BTreeMap<String, Value>) -> Map<String, Value> {
    spec.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
}
