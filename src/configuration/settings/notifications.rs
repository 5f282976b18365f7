//! `notifications`: webhooks that are called when a problem begins or ends. Pontoon extension.

use std::collections::BTreeMap;

use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `notifications`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Notifications {
    /// The receivers, by name. Default: none. Pontoon extension.
    pub webhooks: BTreeMap<String, Webhook>,
    /// How long a problem must last to be announced. Default: 20 s. Pontoon extension.
    #[default(Duration::from_secs(20))]
    pub delay: Duration,
    /// How long a problem must be gone for its end to be announced. This doubles, up to 16 times the value, whenever the problem
    /// returns soon after its end. Default: 1 min. Pontoon extension.
    #[default(Duration::from_secs(60))]
    pub resolve_after: Duration,
    /// How long a message waits for further events. Default: 10 s. Pontoon extension.
    #[default(Duration::from_secs(10))]
    pub group_wait: Duration,
}

/// One receiver of notifications.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Webhook {
    /// Where messages are posted; for ntfy, the URL of the topic. Either this or `urlFile` is required. Pontoon extension.
    pub url: Secret,
    /// A file with the URL, which is read for each message. Default: none. Pontoon extension.
    #[schemars(transform = Mark::Credential, extend("x-machine-specific" = true))]
    pub url_file: String,
    /// `json`, `slack` or `ntfy`. Default: `json`. Pontoon extension.
    pub format: WebhookFormat,
    /// Request headers, such as `Authorization`. Default: none. Pontoon extension.
    #[schemars(transform = Mark::Credential)]
    pub headers: BTreeMap<String, Secret>,
    /// Announces only problems of the severity `bad`. Default: false. Pontoon extension.
    pub ignore_warnings: bool,
    /// Kinds of problems that are not announced, such as `maintenance`. Default: none. Pontoon extension.
    pub ignore_kinds: Vec<String>,
    /// TLS settings for the receiver. Default: the system CAs. Pontoon extension.
    pub tls: Option<ClientTls>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum WebhookFormat {
    #[default]
    Json,
    Slack,
    Ntfy,
}
