//! Finds personal data and secrets in prompts and answers, and masks or blocks them.

mod entity;
mod event;
mod quotes;
mod rules;
mod secret;
#[cfg(test)]
mod tests;
mod text;
mod window;

pub use entity::Entity;

pub use rules::{Blocked, Mask, Rule, Rules, prose};

pub use window::Window;
