//! Finds personal data and secrets in prompts and answers, and masks or blocks them.

mod entity;
mod quotes;
mod rules;
mod window;

pub use entity::Entity;

pub use rules::{Blocked, Mask, Rule, Rules, prose};

pub use window::Window;
