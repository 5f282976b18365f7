//! Text with macros such as `%{tx.score}`.

use std::{borrow::Cow, sync::Arc};

use super::variable::Variable;
use crate::Problem;

#[derive(Clone, Default)]
pub(crate) struct Template(Arc<[Piece]>);

enum Piece {
    Text(Vec<u8>),
    Macro(Macro),
}

pub(crate) enum Macro {
    /// With a key in lower case, which may be empty.
    Variable(Variable, Vec<u8>),
    RuleId,
    RuleMessage,
    /// Only in a message, where it expands to nothing.
    Unknown(String),
}

impl Template {
    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        let template = Self::message(text);
        if let Some(name) = template.unknown() {
            return Err(Problem::unknown("variable", name));
        }
        Ok(template)
    }

    /// A message changes no verdict, so it may name variables that only other engines have.
    pub(super) fn message(mut text: &str) -> Self {
        let mut pieces = Vec::new();
        while let Some((before, rest)) = text.split_once("%{")
            && let Some((inside, after)) = rest.split_once('}')
        {
            if !before.is_empty() {
                pieces.push(Piece::Text(before.into()));
            }
            let inside = inside.to_ascii_lowercase();
            pieces.push(Piece::Macro(
                match inside.split_once(['.', ':']).unwrap_or((&inside, "")) {
                    ("rule", "id") => Macro::RuleId,
                    ("rule", "msg") => Macro::RuleMessage,
                    (name, key) => match Variable::parse(name) {
                        Ok(variable) => Macro::Variable(variable, key.into()),
                        Err(_) => Macro::Unknown(name.to_ascii_uppercase()),
                    },
                },
            ));
            text = after;
        }
        if !text.is_empty() {
            pieces.push(Piece::Text(text.into()));
        }
        Self(pieces.into())
    }

    pub(crate) fn macros(&self) -> impl Iterator<Item = &Macro> {
        self.0.iter().filter_map(|piece| match piece {
            Piece::Macro(name) => Some(name),
            Piece::Text(_) => None,
        })
    }

    /// The first variable that this engine does not have.
    pub(crate) fn unknown(&self) -> Option<&str> {
        self.macros()
            .find_map(|it| if let Macro::Unknown(name) = it { Some(&**name) } else { None })
    }

    /// The text, if it has no macro.
    pub(crate) fn literal(&self) -> Option<&[u8]> {
        match &*self.0 {
            [] => Some(b""),
            [Piece::Text(text)] => Some(text),
            _ => None,
        }
    }

    /// What stands before the first macro.
    pub(crate) fn prefix(&self) -> &[u8] {
        if let Some(Piece::Text(text)) = self.0.first() { text } else { b"" }
    }

    /// `append` writes the value of a macro.
    pub(crate) fn expand(&self, mut append: impl FnMut(&Macro, &mut Vec<u8>)) -> Cow<'_, [u8]> {
        if let Some(text) = self.literal() {
            return text.into();
        }
        let mut expanded = Vec::with_capacity(64);
        for piece in &*self.0 {
            match piece {
                Piece::Text(text) => expanded.extend_from_slice(text),
                Piece::Macro(name) => append(name, &mut expanded),
            }
        }
        expanded.into()
    }
}
