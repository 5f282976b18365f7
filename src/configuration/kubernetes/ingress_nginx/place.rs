//! Where annotations are evaluated: an Ingress, a host and a path, and the nginx variables that follow from them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::LazyLock;

use pontoon_http::Template;
use regex::{Captures, Regex};

use super::KubernetesIngressNginx;
use super::annotations::Annotations;
use super::servers::Site;
use crate::core::ConfigMap;
use crate::draft::Draft;
use crate::ingress::resources::{Backend, Ingress};
use crate::objects::{Object, Objects};

#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) options: &'a KubernetesIngressNginx,
    pub(super) objects: &'a Objects,
    pub(super) warnings: &'a RefCell<BTreeSet<String>>,
    pub(super) ingress: &'a Object<Ingress>,
    pub(super) annotations: Annotations<'a>,
    pub(super) namespace: &'a str,
    /// Name of the Ingress.
    pub(super) name: &'a str,
    pub(super) site: &'a Site<'a>,
    pub(super) path: &'a str,
    pub(super) backend: &'a Backend,
}

static VARIABLE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\$(?:\{(\w+)\}|(\w+))").expect("the pattern is fixed"));

/// Replaces the variables for which `value` has one.
pub(super) fn substitute(text: &str, value: impl Fn(&str) -> Option<String>) -> String {
    let replace = |found: &Captures<'_>| {
        let name = found.get(1).or(found.get(2)).map_or("", |name| name.as_str());
        value(name).unwrap_or_else(|| found[0].to_owned())
    };
    VARIABLE.replace_all(text, replace).into_owned()
}

impl<'a> Place<'a> {
    /// This path, with the annotations of another Ingress.
    pub(super) fn with(&self, ingress: &'a Object<Ingress>) -> Self {
        let meta = &ingress.meta;
        let annotations = Annotations(&meta.annotations);
        Self { ingress, annotations, namespace: &meta.namespace, name: &meta.name, ..*self }
    }

    /// Reports that an annotation, or a part of it, has no effect.
    pub(super) fn warn(&self, annotation: &str, problem: impl Display) {
        let Self { namespace, name, .. } = self;
        let message = format!("Ingress `{namespace}/{name}`: annotation `{annotation}`: {problem}");
        self.warnings.borrow_mut().insert(message);
    }

    /// Reports that requests of the path get 503.
    pub(super) fn report_closed(&self, problem: &str, draft: &mut Draft) {
        let problem = format!("`{}{}` returns 503: {problem}", self.site.server.host, self.path);
        draft.problem("Ingress", self.namespace, self.name, problem);
    }

    /// ingress-nginx exempts such paths, so that cert-manager can solve challenges.
    pub(super) fn is_acme_challenge(&self) -> bool {
        self.path.starts_with("/.well-known/acme-challenge") && !self.path.contains('|')
    }

    /// Replaces the variables that do not depend on the request, and ingress-nginx's synonyms of others.
    pub(super) fn filled(&self, text: &str) -> String {
        let service = self.backend.service.as_ref();
        substitute(text, |variable| {
            Some(match variable {
                "namespace" => self.namespace.to_owned(),
                "ingress_name" => self.name.to_owned(),
                "location_path" => self.path.to_owned(),
                "service_name" => service.map_or_else(String::new, |it| it.name.clone()),
                "service_port" => {
                    service.map_or_else(String::new, |it| it.port.wanted().to_string())
                }
                "host" | "server_name" => self.site.only_host()?.to_lowercase(),
                "pass_access_scheme" => "${scheme}".to_owned(),
                "pass_port" | "pass_server_port" => "${server_port}".to_owned(),
                "proxy_add_x_forwarded_for" | "the_real_ip" => "${remote_addr}".to_owned(),
                "req_id" => "${request_id}".to_owned(),
                _ => return None,
            })
        })
    }

    /// A header value on one line, all of whose variables can be expanded.
    pub(super) fn template(&self, text: &str) -> Result<String, String> {
        let text = self.filled(text).replace(char::is_control, " ");
        let is_unknown = |variable: &&str| Template::strict(variable).is_err();
        if let Some(variable) = VARIABLE.find_iter(&text).map(|it| it.as_str()).find(is_unknown) {
            return Err(format!("the variable `{variable}` is not supported"));
        }
        Template::strict(&text).map_err(|error| error.to_string())?;
        Ok(text.trim().to_owned())
    }

    /// The data of the `ConfigMap` that an annotation names.
    pub(super) fn config_map(&self, text: &'a str) -> Result<&'a BTreeMap<String, String>, String> {
        let (namespace, name) = self.reference(text)?;
        let found = self.objects.get::<ConfigMap>(namespace, name);
        Ok(&found.ok_or_else(|| format!("config map `{namespace}/{name}` not found"))?.data)
    }

    /// `NAME` or `NAMESPACE/NAME`; another namespace must be allowed.
    pub(super) fn reference(&self, text: &'a str) -> Result<(&'a str, &'a str), String> {
        let (namespace, name) = text.split_once('/').unwrap_or((self.namespace, text));
        if namespace == self.namespace || self.options.allow_cross_namespace_resources {
            return Ok((namespace, name));
        }
        Err(format!(
            "`{text}` is in another namespace: set `allowCrossNamespaceResources` to allow it"
        ))
    }
}

/// Names the annotation in an error.
pub(super) fn about(annotation: &str) -> impl Fn(String) -> String {
    move |problem| format!("annotation `{annotation}`: {problem}")
}
