//! What guards change, and what they leave alone.

mod entities;
mod signed;

use serde_json::Value;

use super::{Blocked, Entity, Mask, Rule, Rules};
use crate::format::Format;

const CARD: &str = "4242 4242 4242 4242";
const STARS: &str = "*******************";

fn rules(names: &[&str], mask: Option<Mask>) -> Rules {
    let entities = names.iter().map(|name| Entity::named(name).unwrap()).collect();
    Rules(vec![Rule { entities, queries: Vec::new(), mask, reason: "found".to_owned() }])
}

fn masking(names: &[&str]) -> Rules {
    rules(names, Some(Mask::default()))
}

fn checked(rules: &Rules, body: &Value, format: Format) -> Result<Value, Blocked> {
    let masked = rules.check(body.to_string().as_bytes(), format)?;
    Ok(masked.map_or_else(|| body.clone(), |bytes| serde_json::from_slice(&bytes).unwrap()))
}

/// The data of the events that a window has sent before it is flushed.
fn streamed(rules: &Rules, events: &[Value], format: Format) -> Result<Vec<Value>, Blocked> {
    let (mut window, mut out) = (super::Window::new(rules.clone().into(), format, 64), Vec::new());
    for event in events {
        window.push(format!("data: {event}\n\n").as_bytes(), &mut out)?;
    }
    let out = String::from_utf8(out).unwrap();
    Ok(out
        .lines()
        .filter_map(|line| line.strip_prefix("data: "))
        .map(|data| data.parse().unwrap())
        .collect())
}

/// A text as deltas of three characters.
fn pieces(text: &str) -> Vec<String> {
    text.chars().collect::<Vec<_>>().chunks(3).map(String::from_iter).collect()
}
