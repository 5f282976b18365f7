//! What a check has found, for people and for programs (docs/guides/COMMANDS.md).

use clap::builder::styling::{AnsiColor, Style};
use pontoon_compile::Status;
use pontoon_config::decode::Error;
use serde_json::{Value, json};

use crate::cli::output;

/// What was found.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) errors: Vec<Error>,
    pub(crate) warnings: Vec<Error>,
    /// What the check cannot know, or what needs no change.
    pub(super) notes: Vec<Error>,
    /// By the guard's name: whose address it sees.
    pub(super) guards: Vec<(String, Error)>,
    pub(super) routers: Vec<Router>,
}

/// What a start would make of a router.
pub(super) struct Router {
    pub(super) name: String,
    pub(super) protocol: &'static str,
    pub(super) status: Status,
    /// It is not disabled, and its service has a usable server.
    pub(super) is_served: bool,
    /// Its rule, with the router's location.
    pub(super) rule: Error,
}

impl Findings {
    /// Everything that has a location.
    pub(super) fn located(&mut self) -> impl Iterator<Item = &mut Error> {
        let guards = self.guards.iter_mut().map(|(_, found)| found);
        let routers = self.routers.iter_mut().map(|router| &mut router.rule);
        self.errors
            .iter_mut()
            .chain(&mut self.warnings)
            .chain(&mut self.notes)
            .chain(guards)
            .chain(routers)
    }

    pub(super) fn print_routers(&self) {
        let row = |it: &Router| {
            let location = format!("{}:{}", it.rule.file, it.rule.line);
            [it.name.as_str(), it.protocol, it.status.as_str(), &location, &it.rule.message]
                .map(output::one_line)
        };
        let head = ["ROUTER", "PROTOCOL", "STATUS", "WHERE", "RULE"].map(str::to_owned);
        let rows: Vec<_> = std::iter::once(head).chain(self.routers.iter().map(row)).collect();
        output::line(&format!("{}\n", output::table(&rows).join("\n")));
    }

    /// Prints each with the line that it is about.
    pub(super) fn print(&self) {
        let has_colours = output::has_colours();
        let style = |style| if has_colours { style } else { Style::new() };
        let (bold, dim) = (style(Style::new().bold()), style(Style::new().dimmed()));
        for (name, found) in &self.guards {
            let named = Error { path: name.clone(), ..found.clone() };
            output::line(&format!("guard: {}", output::one_line(&named.line())));
        }
        for note in &self.notes {
            output::line(&format!("note: {}", output::one_line(&note.line())));
        }
        for (severity, colour, found) in self.all() {
            let colour = style(colour.on_default().bold());
            let line = output::plain(&found.line());
            output::line(&format!("{colour}{severity}:{colour:#} {bold}{line}{bold:#}"));
            if let Some(excerpt) = &found.excerpt {
                output::line(&format!(
                    "{dim}{:>6} |{dim:#} {}",
                    found.line,
                    output::plain(excerpt)
                ));
            }
        }
    }

    /// Without the lines themselves: they may hold secrets, and this ends up in logs.
    pub(super) fn to_json(&self, files: usize) -> Value {
        let findings = self.all().map(|(severity, _, found)| {
            json!({
                "severity": severity,
                "file": (!found.file.is_empty()).then_some(&found.file),
                "line": (found.line > 0).then_some(found.line),
                "column": (found.line > 0).then_some(found.column),
                "message": Error { hint: None, ..found.clone() }.sentence(),
                "hint": found.hint.as_ref().map(|hint| format!("did you mean `{hint}`?")),
            })
        });
        let mut report = json!({
            "files": files,
            "errors": self.errors.len(),
            "warnings": self.warnings.len(),
            "findings": findings.collect::<Value>(),
        });
        let router = |it: &Router| {
            with_location(
                json!({"name": it.name, "protocol": it.protocol, "status": it.status, "rule": it.rule.message}),
                &it.rule,
            )
        };
        let guards = self
            .guards
            .iter()
            .map(|(name, it)| with_location(json!({"name": name, "message": it.message}), it));
        let notes = self.notes.iter().map(|it| with_location(json!({"message": it.message}), it));
        let lists: [(&str, Vec<Value>); 3] = [
            ("routers", self.routers.iter().map(router).collect()),
            ("guards", guards.collect()),
            ("notes", notes.collect()),
        ];
        if let Value::Object(members) = &mut report {
            let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
            members.extend(lists.map(|(name, list)| (name.to_owned(), Value::Array(list))));
        }
        report
    }

    fn all(&self) -> impl Iterator<Item = (&'static str, AnsiColor, &Error)> {
        let errors = self.errors.iter().map(|found| ("error", AnsiColor::Red, found));
        errors.chain(self.warnings.iter().map(|found| ("warning", AnsiColor::Yellow, found)))
    }
}

fn with_location(mut object: Value, found: &Error) -> Value {
    if let Value::Object(members) = &mut object {
        members.insert("file".to_owned(), json!((!found.file.is_empty()).then_some(&found.file)));
        members.insert("line".to_owned(), json!((found.line > 0).then_some(found.line)));
    }
    object
}

/// Adds findings, each once: a file is read as startup and as dynamic configuration.
pub(super) fn add(known: &mut Vec<Error>, new: impl IntoIterator<Item = Error>) {
    for found in new {
        if !known.contains(&found) {
            known.push(found);
        }
    }
}
