//! `AIService`: the service `ai` of the dynamic configuration, with credentials from secrets. Pontoon extension.

use serde_json::{Value, json};

use super::Context;
use super::middlewares::rest;
use super::resources::{AiService, Backend, Reference, ServersTransport};
use crate::draft::{Draft, SERVICES, TRANSPORTS};
use crate::objects::Object;

impl Context<'_> {
    pub(super) fn ai_service(&self, service: &Object<AiService>, draft: &mut Draft) {
        let (namespace, name) = (&service.meta.namespace, &service.meta.name);
        let own = self.name::<AiService>(SERVICES, namespace, name);
        match self.ai_options(service) {
            Ok(options) => draft.put(SERVICES, own, json!({"ai": options})),
            Err(problem) => draft.problem("AIService", namespace, name, problem),
        }
    }

    fn ai_options(&self, service: &Object<AiService>) -> Result<Value, String> {
        let (namespace, mut options) = (&service.meta.namespace, rest(&service.spec));
        for (option, value) in &mut options {
            // A secret that was created from a file usually ends with a line break.
            self.resolve(namespace, value, &mut |text, secret| secret.trim().clone_into(text))?;
            if let Value::String(name) = value
                && option.eq_ignore_ascii_case("serversTransport")
                && !name.is_empty()
            {
                let to = Reference { name: name.clone(), ..Reference::default() };
                *name = self.refer::<ServersTransport>(TRANSPORTS, namespace, &to)?;
            }
        }
        Ok(options.into())
    }

    /// Our name of the `AIService` that an object of the namespace `own` refers to.
    pub(super) fn ai_backend(&self, own: &str, backend: &Backend) -> Result<String, String> {
        if !backend.middlewares.is_empty() {
            return Err(format!(
                "AIService `{}`: set `middlewares` on the route instead",
                backend.name
            ));
        }
        let to = Reference { name: backend.name.clone(), namespace: backend.namespace.clone() };
        self.refer::<AiService>(SERVICES, own, &to)
    }
}

#[cfg(test)]
mod tests {
    use crate::crd::KubernetesCrd;
    use crate::follow::{Translate as _, Translation};
    use crate::objects::of_yaml;
    use crate::testing::assert_configuration;

    const CLUSTER: &str = "
apiVersion: v1
kind: Secret
metadata: {name: keys}
data: {openai: c2VjcmV0Cg==}
---
apiVersion: traefik.io/v1alpha1
kind: AIService
metadata: {name: models}
spec:
  serversTransport: slow
  targets: [{provider: openai, token: 'urn:k8s:secret:keys:openai', headers: {X-Key: 'urn:k8s:secret:keys:openai'}}]
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: test.route}
spec:
  routes: [{match: 'Host(`foo.com`) && PathPrefix(`/bar`)', services: [{kind: AIService, name: models}]}]
";

    fn translated(yaml: &str) -> Translation {
        let options = KubernetesCrd::default();
        options.translate(&of_yaml(&options.watched(), yaml))
    }

    #[test]
    fn a_route_leads_to_an_ai_service_with_the_secrets_of_its_namespace() {
        let made = translated(CLUSTER);
        assert_eq!(made.problems, [] as [&str; 0]);
        assert_configuration(
            &made.configuration,
            "
http:
  routers:
    default-test-route-6b204d94623b3df4370c: {rule: 'Host(`foo.com`) && PathPrefix(`/bar`)', service: default-models}
  services:
    default-models:
      ai:
        serversTransport: default-slow
        targets: [{provider: openai, token: secret, headers: {X-Key: secret}}]
",
        );
    }

    #[test]
    fn what_an_ai_service_cannot_have_is_reported() {
        for (from, to, problem) in [
            (
                "{name: keys}",
                "{name: keys, namespace: other}",
                "AIService `default/models`: secret `default/keys`",
            ),
            ("slow", "other-slow@kubernetescrd", "allowCrossNamespace"),
            (
                "AIService, name: models",
                "AIService, name: models, namespace: other",
                "allowCrossNamespace",
            ),
            (
                "AIService, name: models",
                "AIService, name: models, middlewares: [{name: m}]",
                "on the route",
            ),
        ] {
            let problems = translated(&CLUSTER.replace(from, to)).problems;
            assert!(problems.iter().any(|one| one.contains(problem)), "{problems:?}");
        }
    }
}
