//! Service tier, speed and region: the choices that multiply the price of tokens.

use crate::format::Format;
use crate::json::Members;

const NAME_CHARS_MAX: usize = 32;

/// Each part is `None` if it is not stated, and empty for the standard.
#[derive(Debug, Clone, Default)]
pub struct Tier {
    service: Option<String>,
    speed: Option<String>,
    region: Option<String>,
}

/// Gives the tiers of all providers the same names.
fn set(part: &mut Option<String>, stated: &str) {
    let name = match stated {
        "" | "auto" | "unspecified" | "TRAFFIC_TYPE_UNSPECIFIED" => return,
        "default" | "standard" | "STANDARD" | "standard_only" | "on_demand" | "ON_DEMAND"
        | "global" | "not_available" => "",
        "PROVISIONED_THROUGHPUT" => "reserved",
        other => other.trim_start_matches("ON_DEMAND_"),
    };
    let kept = name.chars().filter(|it| it.is_ascii_alphanumeric() || matches!(it, '_' | '-'));
    *part = Some(kept.take(NAME_CHARS_MAX).map(|it| it.to_ascii_lowercase()).collect());
}

impl Tier {
    pub(crate) fn of_request(format: Format, members: &Members<'_>) -> Self {
        let stated = |name: &str| members.get::<String>(name).unwrap_or_default();
        let mut tier = Self::default();
        tier.set_service(&stated("service_tier"));
        if format == Format::Gemini {
            tier.set_service(&stated("serviceTier"));
        } else if format == Format::Messages {
            tier.set_speed(&stated("speed"));
            tier.set_region(&stated("inference_geo"));
        }
        tier
    }

    pub(crate) fn set_service(&mut self, stated: &str) {
        // OpenAI has two names for this tier.
        set(&mut self.service, if stated == "fast" { "priority" } else { stated });
    }

    pub(crate) fn set_speed(&mut self, stated: &str) {
        set(&mut self.speed, stated);
    }

    pub(crate) fn set_region(&mut self, stated: &str) {
        set(&mut self.region, stated);
    }

    pub fn parts(&self) -> [Option<&str>; 3] {
        [self.service.as_deref(), self.speed.as_deref(), self.region.as_deref()]
    }
}
