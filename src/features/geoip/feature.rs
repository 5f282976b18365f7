//! Connects the databases to the core.

use std::sync::Arc;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_feature::api::Route;
use pontoon_feature::{Context, Diagnostic, Feature, Severity, StartError, Subject};
use pontoon_settings::Settings;

use crate::{Database, Databases, Part, api};

#[async_methods]
impl Feature for Databases {
    fn check(&self, _: &Settings) -> Vec<String> {
        self.errors()
            .iter()
            .map(|(path, error)| format!("geoIP.databases: {path}: {error}"))
            .collect()
    }

    async fn start(self: Arc<Self>, _: &Settings, context: &Context) -> Result<(), StartError> {
        if self.are_local {
            self.watch(&context.registry, &context.tasks);
            return Ok(());
        }
        let follow = |part: Part| {
            let (databases, registry) = (self.clone(), context.registry.clone());
            context.artifacts.follow(
                part.slot(),
                &context.tasks,
                Database::of_artifact,
                move |loaded| {
                    databases
                        .set_error(part.name(), loaded.as_ref().err().map(ToString::to_string));
                    if let Ok(database) = loaded {
                        databases.activate(part, &database);
                        registry.note_change();
                    }
                },
            )
        };
        tokio::join!(follow(Part::Countries), follow(Part::Networks));
        Ok(())
    }

    fn routes(self: Arc<Self>) -> Vec<Route> {
        api::routes(&self)
    }

    fn problems(&self) -> Vec<Diagnostic> {
        let problem = |(name, error)| Diagnostic {
            severity: Severity::Warn,
            kind: "geoip",
            title: format!("The GeoIP database {name} cannot be loaded"),
            subject: Subject::ThisPeer,
            detail: error,
            hint: "Replace the file, or run `pontoon geoip install` again.",
            grace: Duration::ZERO,
        };
        self.errors().into_iter().map(problem).collect()
    }
}
