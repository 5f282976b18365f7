//! Options of the five Kubernetes providers. The startup configuration knows them in every build, also in one without the
//! providers themselves.
//!
//! Macros declare the fields that the providers share: `#[serde(flatten)]` would hide them from the decoder, which needs the
//! list of fields to match keys in any case and to report unknown ones.

use pontoon_config::value::{Duration, FileOrContent};

/// Declares a provider's options: first those for reaching the API, then the given ones, which must include `throttle_duration`.
macro_rules! with_api_options {
    ($(#[$($attribute:tt)*])* $visibility:vis struct $name:ident { $($fields:tt)* }) => {
        #[options]
        $(#[$($attribute)*])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "camelCase", default)]
        $visibility struct $name {
            /// Address of the Kubernetes API server. Default: in-cluster configuration.
            #[schemars(transform = pontoon_config::secret::Mark::Url)]
            #[schemars(extend("x-machine-specific" = true))]
            pub endpoint: String,
            /// Bearer token, or a path to it. Default: the service account's.
            #[schemars(transform = pontoon_config::secret::Mark::PrivateFile)]
            pub token: FileOrContent,
            /// CA certificate that verifies the API server. Default: the service account's.
            #[schemars(extend("x-machine-specific" = true))]
            pub cert_auth_file_path: String,
            $($fields)*
        }

        impl $name {
            /// The options that every Kubernetes provider has.
            pub fn common(&self) -> super::CommonOptions {
                super::CommonOptions {
                    endpoint: self.endpoint.clone(),
                    token: self.token.clone(),
                    cert_auth_file_path: self.cert_auth_file_path.clone(),
                    throttle_duration: self.throttle_duration,
                }
            }
        }
    };
}

/// Like `with_api_options`, followed by the options that select which objects are watched.
macro_rules! with_api_and_watch_options {
    ($(#[$($attribute:tt)*])* $visibility:vis struct $name:ident { $($fields:tt)* }) => {
        with_api_options! {
            $(#[$($attribute)*])*
            $visibility struct $name {
                /// Namespaces to watch. Default: all.
                pub namespaces: Vec<String>,
                /// Selects objects by label. Default: all.
                pub label_selector: String,
                /// Minimum interval between updates. Default: 0.
                pub throttle_duration: Duration,
                $($fields)*
            }
        }
    };
}

pub mod crd;
pub mod gateway;
pub mod ingress;
pub mod ingress_nginx;
pub mod knative;

/// The options that every Kubernetes provider has.
pub struct CommonOptions {
    pub endpoint: String,
    pub token: FileOrContent,
    pub cert_auth_file_path: String,
    pub throttle_duration: Duration,
}
