//! Collects what a response says about its cost beside its totals of tokens: tiers, iterations, media and server tools.
//!
//! The names of all providers are read in every format, because they do not collide.

use memchr::memmem;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::call::Call;
use crate::consumption::{Consumption, Requested, Run, model_name};
use crate::format::Format;
use crate::json::{self, Members, get, items, text};
use crate::tier::Tier;
use crate::unit::{Amounts, Unit};
use crate::usage::{Reported, Usage, count};

const RUNS_MAX: usize = 1024;
/// How audio counts against limits on tokens, if the provider reports only its duration.
const TOKENS_PER_SECOND: u64 = 10;
/// Stands for the model of `OpenAI`'s image tool where the request leaves the choice to the provider.
const DEFAULT_IMAGE_MODEL: &str = "image_generation";
/// Output without any of these has nothing for [`ToolCalls`], and need not be parsed.
const OUTPUT_MARKERS: [&str; 5] = [
    "_search_call\"",
    "_interpreter_call\"",
    "_generation_call\"",
    "\"video_",
    "\"container_reference\"",
];

/// Calls of server tools, as output items or content blocks show them.
#[derive(Debug, Clone, Default)]
struct ToolCalls {
    amounts: Amounts,
    images: u64,
    advice: u64,
    /// The models that have written SVG images.
    authors: Vec<Run>,
}

impl ToolCalls {
    fn read(&mut self, item: &Value) {
        let name = text(&item["name"]);
        match text(&item["type"]) {
            "web_search_call" if matches!(text(get(&item["action"], "type")), "" | "search") => {
                self.amounts.add(Unit::Search, 1);
            }
            "file_search_call" => self.amounts.add(Unit::FileSearch, 1),
            "code_interpreter_call" => self.amounts.add(Unit::CodeExecution, 1),
            "video_read_call" | "video_metadata_call" => self.amounts.add(Unit::OtherTool, 1),
            "shell_call" if get(&item["environment"], "type") == "container_reference" => {
                self.amounts.add(Unit::CodeExecution, 1);
            }
            "image_generation_call" if item["status"] != "failed" => {
                self.images += 1;
                self.read_author(&item["svg_usage"]);
            }
            "server_tool_use" if name == "web_search" => self.amounts.add(Unit::Search, 1),
            "server_tool_use" if name == "advisor" => self.advice += 1,
            "server_tool_use" if name.ends_with("code_execution") => {
                self.amounts.add(Unit::CodeExecution, 1);
            }
            _ => {}
        }
    }

    fn read_author(&mut self, usage: &Value) {
        if self.authors.len() < RUNS_MAX {
            self.authors.extend(run_of(usage));
        }
    }
}

/// Reads a usage object that may name its model.
fn run_of(usage: &Value) -> Option<Run> {
    let reported = Reported::deserialize(usage).ok()?;
    let mut run = Run::of_tokens(reported.over(Usage::default()));
    reported.itemize(&mut run.amounts);
    run.model = model_name(text(&usage["model"]));
    run.is_separate = !run.model.is_empty();
    (run.usage.total() > 0).then_some(run)
}

/// Image models that do not break their output down return nothing but images.
fn assume_image_output(run: &mut Run) {
    if run.amounts.get(Unit::ImageOutput) == 0 {
        run.amounts.set(Unit::ImageOutput, run.usage.output);
    }
}

fn guardrail_units(trace: &Value) -> u64 {
    let members = trace.as_object().into_iter().flatten().map(|(name, value)| {
        if name.ends_with("Units") && !name.ends_with("FreeUnits") {
            count(value)
        } else {
            guardrail_units(value)
        }
    });
    members.chain(items(trace).iter().map(guardrail_units)).sum()
}

#[derive(Deserialize)]
struct Image {
    url: Option<IgnoredAny>,
    b64_json: Option<IgnoredAny>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Tally {
    requested: Requested,
    tier: Tier,
    amounts: Amounts,
    calls: ToolCalls,
    /// The provider's own count, which omits searches that have failed.
    searches: Option<u64>,
    image_tool: Option<Box<Run>>,
    /// Iterations that the totals of a response include, at least in part.
    turns: Vec<Run>,
    /// Iterations that they omit: advice and compaction.
    side_runs: Vec<Run>,
    /// The model to which the provider has passed the request.
    substitute: Option<String>,
    cost: Option<f64>,
}

impl Tally {
    pub(crate) fn new(call: &Call) -> Self {
        let mut requested = call.requested.clone();
        if call.translation.is_some() {
            requested.tier = Tier::default();
        }
        if call.model.is_empty() {
            // The upload is a file to store.
            requested.seconds = 0;
        }
        Self { requested, ..Self::default() }
    }

    /// Whether a server tool has run, which is charged even if no output follows.
    pub(crate) fn has_tool_calls(&self) -> bool {
        self.calls.images + self.calls.advice > 0 || self.calls.amounts.iter().next().is_some()
    }

    /// Reads an event of a stream, or a whole response.
    pub(crate) fn read(&mut self, event: &Value) {
        for (name, value) in event.as_object().into_iter().flatten() {
            match (name.as_str(), text(value)) {
                ("type", "response.output_item.done") => self.calls.read(&event["item"]),
                ("type", "image_generation.completed" | "image_edit.completed") => {
                    self.amounts.add(Unit::Image, 1);
                }
                ("response", _) => self.read(value),
                // Converse's last event. Other formats echo the client's strings under this name.
                ("metadata", _) if value["usage"].is_object() => self.read(value),
                (name, _) => self.read_member(name, value),
            }
        }
    }

    /// Reads a whole response, and parses only the members that matter.
    pub(crate) fn skim(&mut self, format: Format, members: &Members<'_>) {
        for (name, raw) in members.iter() {
            let has = |marker: &str| memmem::find(raw.as_bytes(), marker.as_bytes()).is_some();
            let matters = match name {
                "service_tier" => {
                    self.tier.set_service(serde_json::from_str(raw).unwrap_or_default());
                    false
                }
                "data" if format == Format::Custom => {
                    let all: Vec<Image> = serde_json::from_str(raw).unwrap_or_default();
                    let images = all.iter().filter(|it| it.url.or(it.b64_json).is_some());
                    self.amounts.set(Unit::Image, images.count() as u64);
                    false
                }
                "duration" if self.requested.seconds > 0 => {
                    let duration = members.get::<Value>(name).unwrap_or_default();
                    self.amounts.raise(Unit::Second, count(&duration));
                    false
                }
                "output" => OUTPUT_MARKERS.into_iter().any(has),
                "content" => has("\"server_tool_use\""),
                "tool_usage" | "svg_usage" | "meta" => true,
                _ => false,
            };
            if matters && let Ok(value) = json::parse(raw.as_bytes()) {
                self.read_member(name, &value);
            }
        }
    }

    fn read_member(&mut self, name: &str, value: &Value) {
        match name {
            "service_tier" => self.tier.set_service(text(value)),
            "serviceTier" => self.tier.set_service(text(&value["type"])),
            "performanceConfig" => self.tier.set_speed(text(&value["latency"])),
            "content_block" if value["type"] == "fallback" => {
                self.substitute = get(&value["to"], "model").as_str().map(model_name);
            }
            "content_block" => self.calls.read(value),
            // The last event of a stream repeats its items.
            "output" | "content" if !items(value).is_empty() => {
                self.calls = ToolCalls::default();
                for item in items(value) {
                    self.calls.read(item);
                }
            }
            "tool_usage" => {
                self.searches = get(&value["web_search"], "num_requests").as_u64();
                self.image_tool = run_of(&value["image_gen"]).map(Box::new);
            }
            "svg_usage" => self.calls.read_author(value),
            "candidates" => {
                for grounding in items(value).iter().filter_map(|it| it.get("groundingMetadata")) {
                    self.read_grounding(grounding);
                }
            }
            "meta" => {
                let units = count(get(&value["billed_units"], "search_units"));
                self.amounts.raise(Unit::Rerank, units);
            }
            "usage" => {
                let long = items(&value["cacheDetails"]).iter().filter(|it| it["ttl"] == "1h");
                let tokens = long.map(|it| count(&it["inputTokens"])).sum();
                self.amounts.raise(Unit::CacheWriteLong, tokens);
            }
            "trace" => {
                let invoked = get(&value["promptRouter"], "invokedModelId");
                self.substitute = invoked.as_str().map(model_name);
                self.amounts.raise(Unit::Guardrail, guardrail_units(&value["guardrail"]));
            }
            _ => {}
        }
    }

    fn read_grounding(&mut self, grounding: &Value) {
        let queries = |name: &str| {
            items(&grounding[name]).iter().filter(|it| !text(it).is_empty()).count() as u64
        };
        let has_maps = items(&grounding["groundingChunks"]).iter().any(|it| it["maps"].is_object());
        let searches = queries("webSearchQueries") + queries("imageSearchQueries");
        self.amounts.raise(Unit::Search, searches);
        self.amounts.raise(Unit::FileSearch, queries("retrievalQueries"));
        self.amounts.raise(Unit::MapsSearch, has_maps.into());
    }

    pub(crate) fn report(&mut self, reported: &Reported) {
        reported.itemize(&mut self.amounts);
        reported.update_tier(&mut self.tier);
        self.searches = reported.searches().or(self.searches);
        self.cost = reported.cost().or(self.cost);
        if !reported.iterations().is_empty() {
            self.read_iterations(reported.iterations());
        }
    }

    fn read_iterations(&mut self, iterations: &[Value]) {
        let fallback = iterations.iter().rfind(|it| it["type"] == "fallback_message");
        if let Some(fallback) = fallback {
            self.substitute = fallback["model"].as_str().map(model_name);
        }
        (self.turns, self.side_runs) = (Vec::new(), Vec::new());
        for iteration in iterations.iter().take(RUNS_MAX) {
            let Some(mut run) = run_of(iteration) else { continue };
            match text(&iteration["type"]) {
                "message" => {
                    // Anthropic does not charge for a model that declines before any output.
                    run.is_free = fallback.is_some() && run.usage.output == 0;
                    run.is_separate &= fallback.is_some();
                    self.turns.push(run);
                }
                "fallback_message" => self.turns.push(run),
                _ => self.side_runs.push(run),
            }
        }
    }

    /// `usage` has the totals of the response, estimated as far as `source` says.
    pub(crate) fn consumption(&self, model: &str, usage: Usage, source: Source) -> Consumption {
        let mut main = Run {
            model: model_name(self.substitute.as_deref().unwrap_or(model)),
            is_separate: self.substitute.is_some(),
            amounts: self.amounts.clone(),
            ..Run::of_tokens(usage)
        };
        for (unit, amount) in self.calls.amounts.iter() {
            main.amounts.raise(unit, amount);
        }
        // The first event of a stream reports that there were no searches so far.
        if let Some(searches) = self.searches.filter(|_| source == Source::Provider) {
            main.amounts.set(Unit::Search, searches);
        }
        main.amounts.set(Unit::Character, self.requested.characters);
        let has_token_count = source != Source::Estimate;
        let is_measured = main.amounts.iter().any(|(unit, _)| unit.replaces_tokens());
        if !has_token_count {
            if !is_measured {
                main.amounts.set(Unit::Second, self.requested.seconds);
            }
            main.usage.input += main.amounts.get(Unit::Second) * TOKENS_PER_SECOND;
        } else if main.amounts.get(Unit::Image) > 0 {
            assume_image_output(&mut main);
        }
        let mut further = self.side_runs.clone();
        if self.turns.iter().map(|run| run.usage.total()).sum::<u64>() >= main.usage.total() {
            main.usage = Usage { reasoning: usage.reasoning, ..Usage::default() };
            further.extend_from_slice(&self.turns);
        }
        for run in further.iter_mut().filter(|run| !run.is_separate && !main.is_separate) {
            run.model.clone_from(&main.model);
        }
        further.extend(self.image_run());
        further.extend_from_slice(&self.calls.authors);
        if source != Source::Provider && self.side_runs.is_empty() && self.calls.advice > 0 {
            // An advisor reads the whole prompt each time.
            let input = usage.input.saturating_mul(self.calls.advice);
            let run = Run::of_tokens(Usage { input, ..Usage::default() });
            further.push(Run {
                model: self.requested.tool_model.clone(),
                is_separate: true,
                ..run
            });
        }
        Consumption {
            main,
            further,
            tier: self.tier.clone(),
            requested: self.requested.clone(),
            cost: self.cost,
            has_token_count,
            is_estimate: source != Source::Provider && (has_token_count || !is_measured),
        }
    }

    fn image_run(&self) -> Option<Run> {
        let reported = self.image_tool.as_deref().cloned();
        let mut run = reported.or_else(|| (self.calls.images > 0).then(Run::default))?;
        let named = self.requested.tool_model.as_str();
        run.model = model_name(if named.is_empty() { DEFAULT_IMAGE_MODEL } else { named });
        run.is_separate = true;
        run.amounts.set(Unit::Image, self.calls.images);
        assume_image_output(&mut run);
        Some(run)
    }
}

/// Where the totals of tokens come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Provider,
    /// The provider has reported some, but not its final count.
    Mixed,
    Estimate,
}
