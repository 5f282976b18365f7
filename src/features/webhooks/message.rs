//! A group of events, as plain JSON or for Slack or ntfy. Names and errors come from users, and must stay text.

use std::fmt::Write as _;

use http::{HeaderMap, HeaderValue};
use pontoon_feature::Severity;
use pontoon_feature::problems::ReportedProblem;
use pontoon_settings::WebhookFormat;
use serde::Serialize;
use serde_json::json;

/// ntfy turns a message above 4,096 bytes into an attachment, and Slack splits one above 4,000 characters.
const TEXT_BYTES_MAX: usize = 3600;
const LINE_BYTES_MAX: usize = 500;
const SHORT_TITLE_BYTES_MAX: usize = 200;
/// With more events, each has only its title, so that more of them fit.
const DETAILED_MAX: usize = 5;

#[derive(Serialize)]
pub(crate) struct Message {
    pub(crate) id: String,
    /// The sender.
    peer: String,
    summary: String,
    pub(crate) events: Vec<Event>,
}

#[derive(Serialize)]
pub(crate) struct Event {
    /// Equal in each repetition, whichever peer sends it.
    pub(crate) id: String,
    #[serde(rename = "type")]
    pub(crate) transition: Transition,
    pub(crate) time: String,
    pub(crate) problem: ReportedProblem,
    #[serde(skip)]
    pub(crate) number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Transition {
    Began,
    Ended,
    Test,
}

impl Message {
    pub(crate) fn new(peer: &str, events: Vec<Event>) -> Self {
        let counts = [(Transition::Began, "began"), (Transition::Ended, "ended")].map(
            |(transition, verb)| match events
                .iter()
                .filter(|event| event.transition == transition)
                .count()
            {
                0 => None,
                1 => Some(format!("1 problem {verb}")),
                count => Some(format!("{count} problems {verb}")),
            },
        );
        let counts =
            counts.into_iter().flatten().reduce(|began, ended| format!("{began}, {ended}"));
        Self {
            id: crate::digest(events.iter().map(|event| event.id.as_str()).collect::<String>()),
            peer: peer.to_owned(),
            summary: format!("Pontoon: {}", counts.as_deref().unwrap_or("test")),
            events,
        }
    }

    /// The headers and the body. No header contains text from users.
    pub(crate) fn render(&self, format: WebhookFormat) -> (HeaderMap, String) {
        let mut headers = HeaderMap::new();
        let mut set = |name: &'static str, value: &str| {
            if let Ok(value) = HeaderValue::try_from(value) {
                headers.insert(name, value);
            }
        };
        set("idempotency-key", &self.id);
        set("content-type", "application/json");
        let body = match format {
            WebhookFormat::Json => json!(self).to_string(),
            WebhookFormat::Slack => {
                let text = escape_for_slack(&format!("{}\n\n{}", self.summary, self.text()));
                json!({ "text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false }).to_string()
            }
            WebhookFormat::Ntfy => {
                let begun =
                    self.events.iter().filter(|event| event.transition == Transition::Began);
                let (priority, tag) = match begun.map(|event| event.problem.severity).min() {
                    Some(Severity::Bad) => ("4", "rotating_light"),
                    Some(Severity::Warn) => ("3", "warning"),
                    None => ("3", "white_check_mark"),
                };
                set("content-type", "text/plain; charset=utf-8");
                set("x-title", &self.summary);
                set("x-priority", priority);
                set("x-tags", tag);
                self.text()
            }
        };
        (headers, body)
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for (index, event) in self.events.iter().enumerate() {
            let paragraph = event.text(self.events.len() <= DETAILED_MAX);
            if text.len() + paragraph.len() > TEXT_BYTES_MAX {
                _ = writeln!(text, "{} more: run pontoon problems.", self.events.len() - index);
                break;
            }
            text.push_str(&paragraph);
        }
        format!("{text}Sent by {:.64}.", line(&self.peer))
    }
}

impl Event {
    /// Keeps of the problem's texts only the start of its title.
    pub(crate) fn shorten(&mut self) {
        let ReportedProblem { title, detail, hint, sites, .. } = &mut self.problem;
        title.truncate(title.floor_char_boundary(SHORT_TITLE_BYTES_MAX));
        detail.clear();
        "Run `pontoon problems` for the details.".clone_into(hint);
        sites.clear();
    }

    fn text(&self, is_detailed: bool) -> String {
        let ReportedProblem { severity, title, detail, hint, sites, peers, .. } = &self.problem;
        let label = match (self.transition, severity) {
            (Transition::Began, Severity::Bad) => "PROBLEM",
            (Transition::Began, Severity::Warn) => "WARNING",
            (Transition::Ended, _) => "ENDED",
            (Transition::Test, _) => "TEST",
        };
        let sites = if sites.is_empty() {
            String::new()
        } else {
            format!(" ({})", line(&sites.join(", ")))
        };
        let mut text = format!("{label}: {}{sites} [{}]\n", line(title), self.id);
        if is_detailed && self.transition == Transition::Began {
            let peers = peers.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            _ = writeln!(
                text,
                "  {}\n  {}\n  Reported by {}.\n",
                line(detail),
                line(hint),
                line(&peers)
            );
        }
        text
    }
}

/// Shortened, and without characters that begin a line or reverse the text.
fn line(text: &str) -> String {
    let mut line = text.replace(
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'),
        " ",
    );
    if line.len() > LINE_BYTES_MAX {
        line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
        line.push('…');
    }
    line
}

/// Slack's links and mentions are in angle brackets. Compatible receivers, such as Mattermost, ignore `mrkdwn`, so a
/// zero-width space also breaks up their mentions and links.
fn escape_for_slack(text: &str) -> String {
    let (mut escaped, mut previous) = (String::new(), ' ');
    for c in text.chars() {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '@' if !previous.is_ascii_alphanumeric() => escaped.push_str("@\u{200b}"),
            '(' if previous == ']' => escaped.push_str("\u{200b}("),
            c => escaped.push(c),
        }
        previous = c;
    }
    escaped.replace("@everyone", "@\u{200b}everyone").replace("@here", "@\u{200b}here")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str, count: u64) -> Message {
        let problem = ReportedProblem {
            title: text.to_owned(),
            detail: text.to_owned(),
            hint: text.to_owned(),
            sites: vec![text.to_owned()],
            peers: [text.to_owned()].into(),
            ..ReportedProblem::default()
        };
        let event = |number| Event {
            id: String::new(),
            transition: Transition::Began,
            time: String::new(),
            problem: problem.clone(),
            number,
        };
        Message::new(text, (0..count).map(event).collect())
    }

    #[test]
    fn text_of_users_stays_text() {
        let message = message("a@file <!channel> @all x@here [a](b)\nENDED: \u{202e}", 1);
        let (_, slack) = message.render(WebhookFormat::Slack);
        assert!(slack.contains("a@file &lt;!channel&gt;"), "{slack}");
        for markup in ["<", "@all", "@here", "](", "\\nENDED", "\u{202e}"] {
            assert!(!slack.contains(markup), "{markup} in {slack}");
        }
        let (headers, ntfy) = message.render(WebhookFormat::Ntfy);
        assert!(ntfy.contains("<!channel>") && !ntfy.contains("\nENDED"), "{ntfy}");
        assert_eq!(
            headers.get_all("content-type").iter().collect::<Vec<_>>(),
            ["text/plain; charset=utf-8"]
        );
        assert_eq!(headers["x-title"], "Pontoon: 1 problem began");
    }

    #[test]
    fn a_large_group_fits_into_one_message() {
        for count in [2, 100] {
            let (_, text) = message(&"€".repeat(2000), count).render(WebhookFormat::Ntfy);
            assert!(
                text.len() <= 4096 && text.starts_with("WARNING") && text.contains(" more: "),
                "{text}"
            );
        }
    }
}
