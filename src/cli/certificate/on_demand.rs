//! `pontoon certificate allow`, `disallow` and `status`.

use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use pontoon_api::responses::NameState;
use serde_json::{Value, json};

use super::show;
use crate::cli::call::Call;
use crate::cli::client::{Api, escape};
use crate::cli::{list_file, output};

/// Names in one request.
const PART: usize = 2000;

#[derive(Args)]
pub(super) struct Names {
    resolver: String,
    /// Host names
    #[arg(value_name = "NAME", required_unless_present = "file")]
    hosts: Vec<String>,
    /// File with one name on each line; `#` starts a comment
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    api: Api,
}

impl Names {
    /// `field` is that of the request.
    pub(super) fn change(&self, field: &str, result: &str, order: bool) -> anyhow::Result<()> {
        let names = list_file::items(&self.hosts, self.file.as_deref())?;
        let query = if order { "wait=all&order=true" } else { "wait=all" };
        let mut last = Value::Null;
        for (number, part) in names.chunks(PART).enumerate() {
            let path = format!("/api/resolvers/{}/names?{query}", escape(&self.resolver));
            let call = Call::json("PATCH", path, &json!({ field: part }));
            let stored = self.api.json(&call);
            last = if number == 0 {
                stored
            } else {
                stored.context(format!("only the first {} names were stored", number * PART))
            }?;
        }
        output::line(&format!("{} {result}", output::plural(names.len(), "name")));
        if order {
            let command = format!("pontoon certificate status {}", self.resolver);
            output::note(&format!(
                "missing certificates are being ordered; `{command}` shows the progress"
            ));
        }
        // A peer that has applied the last part has applied all.
        output::caveats(&last);
        Ok(())
    }
}

#[derive(Args)]
pub(super) struct Status {
    resolver: String,
    /// Host name; default: all on the allow list
    name: Option<String>,
    /// Print the API response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    api: Api,
}

impl Status {
    pub(super) fn show(&self) -> anyhow::Result<()> {
        let end = self
            .name
            .as_ref()
            .map_or("?per_page=1000000".to_owned(), |name| format!("/{}", escape(name)));
        let path = format!("/api/resolvers/{}/names{end}", escape(&self.resolver));
        let response = self.api.json(&Call::new("GET", path))?;
        if !self.json && response.as_array().is_some_and(Vec::is_empty) {
            output::note("the allow list is empty; with `onDemand.ask`, pass a host name");
        }
        if self.name.is_some() {
            show(self.json, &response, |one| vec![line(one)])
        } else {
            show(self.json, &response, |all: Vec<_>| all.into_iter().map(line).collect())
        }
    }
}

fn line(NameState { name, listed, order, not_after, .. }: NameState) -> String {
    let has_departed = order.departed == Some(true);
    let state = match order.state.as_str() {
        "none" if listed => "allowed, not requested yet",
        "none" => "not requested, or not allowed",
        _ if has_departed => "no longer allowed, served until it expires",
        state => state,
    };
    let mut parts = vec![name, state.to_owned()];
    parts.extend(not_after.map(|time| format!("expires {time}")));
    // A departure is not a failure.
    if !has_departed {
        parts.extend(order.next_try.map(|time| format!("retry {time}")));
        if !order.last_error.is_empty() {
            parts.push(format!("error: {}", order.last_error));
        }
    }
    parts.join("  ")
}
