//! `traefik/plugin-simplecache`, as a spelling of `plugin.httpCache`.

use pontoon_middleware::{BuildError, Shared};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::{Adapter, Context};

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    #[default(300)]
    max_expiry: u32,
    #[default(true)]
    add_status_header: bool,
}

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(&["path", "cleanup"])?;
    context.delegate("httpCache", &json!({"maxTtl": options.max_expiry, "disableCacheStatusHeader": !options.add_status_header}))
}
