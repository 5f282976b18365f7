//! `TLSOption`, `TLSStore`, `ServersTransport` and `ServersTransportTCP`, with secret names replaced by their contents.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::Context;
use super::middlewares::rest;
use super::resources::{ServersTransport, ServersTransportTcp, TlsOption, TlsStore};
use crate::draft::{
    Draft, Place, TCP_TRANSPORTS, TLS_OPTIONS, TLS_STORES, TRANSPORTS, closed, object,
};
use crate::names::Age;
use crate::objects::{Object, Resource};
use crate::secrets;

/// Options and stores with this name apply to all routers that specify none.
pub(super) const DEFAULT: &str = "default";

impl Context<'_> {
    /// The effective default object: the one in the configured namespace, or else the oldest.
    ///
    /// Differs: in Traefik, a `TLSOption` `default` in a second namespace disables the first one.
    fn default<T: Resource>(&self) -> Option<&Object<T>> {
        let wanted = self.default_namespace;
        let all = self.objects.all::<T>().filter(|one| one.meta.name == DEFAULT);
        let all = all.filter(|one| wanted.is_empty() || one.meta.namespace == wanted);
        all.min_by_key(|one| Age::of(&one.meta))
    }

    pub(super) fn is_default<T: Resource>(&self, object: &Object<T>) -> bool {
        self.default::<T>().is_some_and(|default| default.meta == object.meta)
    }

    /// The generated name of options or a store; `default` is global. The error explains why an object is ignored.
    fn global<T: Resource>(&self, place: Place, object: &Object<T>) -> Result<String, String> {
        let (namespace, name) = (&object.meta.namespace, &object.meta.name);
        if name != DEFAULT {
            return Ok(self.name::<T>(place, namespace, name));
        }
        match self.default::<T>() {
            Some(default) if default.meta == object.meta => Ok(DEFAULT.to_owned()),
            Some(default) if self.default_namespace.is_empty() => Err(format!(
                "is ignored: that of `{}` is older, and there is only one default",
                default.meta.namespace
            )),
            _ => Err(format!(
                "is ignored: `defaultTLSResourcesNamespace` is `{}`",
                self.default_namespace
            )),
        }
    }

    pub(super) fn all_tls_options(&self, draft: &mut Draft) {
        for option in self.objects.all::<TlsOption>() {
            let (namespace, name) = (&option.meta.namespace, &option.meta.name);
            let known = match self.global(TLS_OPTIONS, option) {
                Ok(known) => known,
                Err(problem) => {
                    draft.problem("TLSOption", namespace, name, problem);
                    continue;
                }
            };
            match self.tls_option(option) {
                Ok(made) => draft.put(TLS_OPTIONS, known, made),
                Err(problem) => {
                    draft.problem("TLSOption", namespace, name, problem);
                    // Without it, all would be let in.
                    if known == DEFAULT {
                        draft.put(TLS_OPTIONS, known, closed());
                    }
                }
            }
        }
    }

    fn tls_option(&self, option: &Object<TlsOption>) -> Result<Value, String> {
        let auth = &option.spec.client_auth;
        if let Some(key) = auth.unknown.keys().next() {
            return Err(format!("`clientAuth.{key}` is unknown"));
        }
        // All CAs must load: a missing one would reject valid clients, or admit all.
        let authorities = auth
            .secret_names
            .iter()
            .map(|secret| secrets::authorities(self.objects, &option.meta.namespace, secret));
        let authorities = authorities.collect::<Result<Vec<_>, _>>()?;
        let kind = auth.kind.as_str();
        let auth = object([("caFiles", authorities.into()), ("clientAuthType", kind.into())]);
        let mut made = rest(&option.spec.rest);
        made.insert("clientAuth".to_owned(), auth);
        Ok(Value::Object(made))
    }

    pub(super) fn all_tls_stores(&self, draft: &mut Draft) {
        for store in self.objects.all::<TlsStore>() {
            let (namespace, name) = (&store.meta.namespace, &store.meta.name);
            let unknown = store.spec.unknown.keys().next();
            let unknown = unknown.map_or(Ok(()), |key| Err(format!("`{key}` is unknown")));
            let known = match unknown.and_then(|()| self.global(TLS_STORES, store)) {
                Ok(known) => known,
                Err(problem) => {
                    draft.problem("TLSStore", namespace, name, problem);
                    continue;
                }
            };
            for certificate in &store.spec.certificates {
                let stores = [known.clone()];
                let added = draft.certificate_of(
                    self.objects,
                    namespace,
                    &certificate.secret_name,
                    &stores,
                );
                if let Err(problem) = added {
                    draft.problem("TLSStore", namespace, name, problem);
                }
            }
            let pair = store.spec.default_certificate.as_ref();
            let pair = pair.map(|one| secrets::pair(self.objects, namespace, &one.secret_name));
            let pair = match pair.transpose() {
                Ok(pair) => pair.map(|(cert, key)| json!({"certFile": cert, "keyFile": key})),
                Err(problem) => {
                    draft.problem("TLSStore", namespace, name, problem);
                    continue;
                }
            };
            let generated = store.spec.default_generated_cert.clone();
            let made =
                object([("defaultCertificate", pair.into()), ("defaultGeneratedCert", generated)]);
            draft.put(TLS_STORES, known, made);
        }
    }

    pub(super) fn transport(&self, transport: &Object<ServersTransport>, draft: &mut Draft) {
        let meta = &transport.meta;
        let mut made = rest(&transport.spec);
        match self.client_secrets(&meta.namespace, &mut made) {
            Ok(()) => {
                let name = self.name::<ServersTransport>(TRANSPORTS, &meta.namespace, &meta.name);
                draft.put(TRANSPORTS, name, Value::Object(made));
            }
            Err(problem) => {
                draft.problem("ServersTransport", &meta.namespace, &meta.name, problem);
            }
        }
    }

    pub(super) fn tcp_transport(&self, transport: &Object<ServersTransportTcp>, draft: &mut Draft) {
        let meta = &transport.meta;
        let mut made = rest(&transport.spec);
        let tls = match made.get_mut("tls") {
            Some(Value::Object(tls)) => self.client_secrets(&meta.namespace, tls),
            _ => Ok(()),
        };
        match tls {
            Ok(()) => {
                let (namespace, name) = (&meta.namespace, &meta.name);
                let name = self.name::<ServersTransportTcp>(TCP_TRANSPORTS, namespace, name);
                draft.put(TCP_TRANSPORTS, name, Value::Object(made));
            }
            Err(problem) => {
                draft.problem("ServersTransportTCP", &meta.namespace, &meta.name, problem);
            }
        }
    }

    /// Puts authorities and certificates in the place of the secrets and config maps that hold them.
    ///
    /// Differs: Traefik skips missing secrets, and then rejects all servers or trusts the wrong ones.
    fn client_secrets(
        &self,
        namespace: &str,
        options: &mut Map<String, Value>,
    ) -> Result<(), String> {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct Named {
            #[serde(rename = "rootCAs")]
            root_cas: Vec<Authority>,
            #[serde(rename = "rootCAsSecrets")]
            root_cas_secrets: Vec<String>,
            certificates_secrets: Vec<String>,
        }
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
        struct Authority {
            secret: Option<String>,
            config_map: Option<String>,
        }
        let keys = ["rootCAs", "rootCAsSecrets", "certificatesSecrets"];
        let taken = keys.into_iter().filter_map(|key| Some((key.to_owned(), options.remove(key)?)));
        let named = serde_json::from_value::<Named>(taken.collect()).map_err(|e| e.to_string())?;
        options.remove("certificates");

        let secret = |name: &String| secrets::authorities(self.objects, namespace, name);
        let old = named.root_cas_secrets.iter().map(secret);
        let new = named.root_cas.iter().map(|one| match (&one.secret, &one.config_map) {
            (Some(name), None) => secret(name),
            (None, Some(name)) => secrets::authorities_of_map(self.objects, namespace, name),
            _ => Err("`rootCAs`: each needs either `secret` or `configMap`".to_owned()),
        });
        let authorities = old.chain(new).collect::<Result<Vec<_>, _>>()?;
        let certificates = named.certificates_secrets.iter().map(|name| {
            let (certificate, key) = secrets::pair(self.objects, namespace, name)?;
            Ok(json!({"certFile": certificate, "keyFile": key}))
        });
        let certificates = certificates.collect::<Result<Value, String>>()?;
        if let Value::Object(made) =
            object([("rootCAs", authorities.into()), ("certificates", certificates)])
        {
            options.extend(made);
        }
        Ok(())
    }
}
