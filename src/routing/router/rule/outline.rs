//! What decides the size of a rule, found without compiling it.

use std::borrow::Cow;

use super::lexer::{Lexer, Token};
use super::{Syntax, TEXT_BYTES_MAX};

/// The arguments of an HTTP or TCP rule, up to its first malformed token.
#[derive(Debug, Default)]
pub struct Outline<'a> {
    /// Regular expressions, and templates of v2.
    pub patterns: Vec<Cow<'a, str>>,
    pub hosts: u64,
    pub paths: u64,
    /// The length of all paths together.
    pub path_bytes: u64,
}

impl<'a> Outline<'a> {
    pub fn of(rule: &'a str, syntax: Syntax) -> Self {
        let (mut outline, mut lexer) = (Self::default(), Lexer::new(rule));
        if rule.len() > TEXT_BYTES_MAX {
            return outline;
        }
        let mut matcher = String::new();
        loop {
            match lexer.next().map_or(Token::End, |(_, token)| token) {
                Token::End => return outline,
                Token::Name(name) => matcher = name.to_ascii_lowercase(),
                Token::Text(argument) => outline.add(&matcher, argument, syntax),
                Token::And | Token::Or | Token::Not | Token::Open | Token::Close | Token::Comma => {
                }
            }
        }
    }

    fn add(&mut self, matcher: &str, argument: Cow<'a, str>, syntax: Syntax) {
        let is_template = syntax == Syntax::V2 && (matcher == "query" || argument.contains('{'));
        if is_template || matcher.ends_with("regexp") {
            self.patterns.push(argument);
        } else if matcher.starts_with("host") {
            self.hosts += 1;
        } else if matcher.starts_with("path") {
            self.paths += 1;
            self.path_bytes += argument.len() as u64;
        }
    }
}
