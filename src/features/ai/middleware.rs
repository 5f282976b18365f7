//! The middlewares of the AI gateway, under the names and with the options of Traefik Hub. docs/guides/AI.md has them all.
//!
//! Each one reads the body and follows the stream itself, so they work in any order and in front of
//! any service. This is cheap because JSON members stay unparsed (`pontoon_json`), and a delta
//! is recognized by the bytes of the previous one (`formats/shape.rs`).

mod cache;
mod completion;
mod content_guard;
mod deny;
pub mod key_policy;
mod limit;
mod llm_guard;
pub(crate) mod mcp;
pub mod resource;
pub mod step;

use std::sync::Arc;

use pontoon_ai_formats::Format;
use pontoon_middleware::effect::Effect;
use pontoon_middleware::guard::Access;
use pontoon_middleware::plugin::config::typed;
use pontoon_middleware::plugin::{Builder, hub_names};
use pontoon_middleware::{BuildContext, BuildError, Shared};
use schemars::{Schema, schema_for};
use serde_json::Value;

use self::step::Context;
use crate::gateway::Gateway;

/// Builds the middlewares of one gateway.
pub struct Middlewares(pub Arc<Gateway>);

impl Builder for Middlewares {
    fn catch_up(&self) {
        crate::peers::refresh_keys(&self.0);
    }

    fn names(&self) -> Vec<String> {
        hub_names::GATEWAY.map(str::to_owned).into()
    }

    fn access(&self, name: &str) -> Access {
        match hub_names::find(name).unwrap_or(name).trim_start_matches("chat-completion-") {
            "ai-quota" | "ai-rate-limit" | "chat-completion" | "messages-api" | "responses-api"
            | "semantic-cache" => Access::Limited,
            _ => Access::Identified,
        }
    }

    fn schema(&self, name: &str) -> Option<Schema> {
        Some(match name.trim_start_matches("chat-completion-") {
            "ai-quota" | "ai-rate-limit" => schema_for!(limit::Options),
            "chat-completion" | "messages-api" | "responses-api" => {
                schema_for!(completion::Options)
            }
            "content-guard" => schema_for!(content_guard::Options),
            "llm-guard" | "llm-guard-custom" => schema_for!(llm_guard::Options),
            "mcp" => schema_for!(mcp::Options),
            "parallel-llm-guard" => schema_for!(llm_guard::ParallelOptions),
            "semantic-cache" => schema_for!(cache::Options),
            _ => return None,
        })
    }

    fn build(
        &self,
        name: &str,
        options: &Value,
        context: &BuildContext<'_>,
    ) -> Option<Result<Shared, BuildError>> {
        let name = hub_names::find(name).filter(|name| hub_names::GATEWAY.contains(name))?;
        Some(build(name, options, &Context { core: context, gateway: &self.0 }))
    }
}

/// `name` is one of [`hub_names::GATEWAY`].
fn build(name: &str, options: &Value, context: &Context<'_>) -> Result<Shared, BuildError> {
    context.core.declare(Effect::NeedsPlainBody);
    let built = || match name.trim_start_matches("chat-completion-") {
        "ai-quota" => limit::build(typed(options)?, false, context),
        "ai-rate-limit" => limit::build(typed(options)?, true, context),
        "chat-completion" => completion::build(typed(options)?, Format::Chat, context),
        "content-guard" => content_guard::build(typed(options)?, context),
        "llm-guard" | "llm-guard-custom" => llm_guard::build(typed(options)?, context),
        "mcp" => mcp::build(typed(options)?, context),
        "messages-api" => completion::build(typed(options)?, Format::Messages, context),
        "parallel-llm-guard" => llm_guard::build_parallel(&typed(options)?, context),
        "responses-api" => completion::build(typed(options)?, Format::Responses, context),
        "semantic-cache" => cache::build(typed(options)?, context),
        _ => Err("unknown plugin type".to_owned()),
    };
    built().map_err(|problem| BuildError::Other(format!("option `plugin.{name}`: {problem}")))
}
