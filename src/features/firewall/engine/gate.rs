//! One scan of a value for the literals that expressions require, so that most of them need not run.
//!
//! An expression has up to four clauses. A clause is a set of literals of which every match holds one, whatever its case.

use std::collections::BTreeMap;

use aho_corasick::{Anchored, automaton::Automaton, dfa::DFA};
use regex_syntax::hir::{Class, Hir, HirKind};

const CLAUSES: usize = 4;
const MATCHERS_PER_WORD: usize = 64 / CLAUSES;
/// Longer literals are hardly rarer, and make the automaton larger.
const LITERAL_BYTES_MAX: usize = 4;
/// The automaton takes about 1 kB for each literal.
const LITERALS_MAX: usize = 50_000;
/// A further clause that most text meets costs the scan more than it saves.
const FREQUENCY_MAX: f64 = 0.05;
const CLAUSE_LITERALS_MAX: usize = 300;
/// How many strings a concatenation of alternatives is multiplied out to.
const PRODUCT_MAX: usize = 24;

type Literals = Vec<Vec<u8>>;
/// Bits to set, by the position of their word.
type Bits = Vec<(usize, u64)>;

#[derive(Clone)]
pub(crate) struct Clause {
    literals: Literals,
    /// A guess at how often ordinary text holds one of them.
    frequency: f64,
}

pub(crate) struct Gate {
    /// The clauses that matchers do not have count as met.
    initial: Box<[u64]>,
    by_byte: Vec<Bits>,
    by_literal: Vec<Bits>,
    /// Missing where it would be too large; everything is admitted then.
    automaton: Option<DFA>,
}

/// A bit for each clause that a value meets.
#[derive(Clone)]
pub(crate) struct Found(Box<[u64]>);

impl Found {
    #[inline]
    pub(crate) fn admits(&self, matcher: usize) -> bool {
        const ALL: u64 = (1 << CLAUSES) - 1;
        self.0
            .get(matcher / MATCHERS_PER_WORD)
            .is_none_or(|word| (word >> (matcher % MATCHERS_PER_WORD * CLAUSES)) & ALL == ALL)
    }

    fn add(&mut self, bits: Option<&Bits>) {
        for &(at, bits) in bits.map_or(&[][..], Vec::as_slice) {
            if let Some(word) = self.0.get_mut(at) {
                *word |= bits;
            }
        }
    }
}

impl Gate {
    pub(crate) fn new(matchers: &[&[Clause]]) -> Self {
        let mut literals = BTreeMap::<&[u8], Bits>::new();
        let mut initial = Vec::new();
        for (word, matchers) in matchers.chunks(MATCHERS_PER_WORD).enumerate() {
            let mut used = 0;
            for (position, clauses) in matchers.iter().enumerate() {
                for (number, clause) in clauses.iter().enumerate() {
                    let bit = 1_u64 << (position * CLAUSES + number);
                    used |= bit;
                    for literal in &clause.literals {
                        let bits = literals.entry(literal).or_default();
                        match bits.last_mut() {
                            Some((at, bits)) if *at == word => *bits |= bit,
                            _ => bits.push((word, bit)),
                        }
                    }
                }
            }
            initial.push(!used);
        }
        let by_byte = (0..=u8::MAX)
            .map(|byte| {
                literals.get([byte.to_ascii_lowercase()].as_slice()).cloned().unwrap_or_default()
            })
            .collect();
        literals.retain(|literal, _| literal.len() > 1);
        let build = || {
            DFA::builder().ascii_case_insensitive(true).prefilter(false).build(literals.keys()).ok()
        };
        let automaton = (literals.len() <= LITERALS_MAX).then(build).flatten();
        Self {
            initial: initial.into(),
            by_byte,
            by_literal: literals.into_values().collect(),
            automaton,
        }
    }

    pub(crate) fn scan(&self, value: &[u8]) -> Found {
        let Some(automaton) = &self.automaton else { return Found(Box::default()) };
        let mut found = Found(self.initial.clone());
        let mut seen = [false; 256];
        let mut state =
            automaton.start_state(Anchored::No).expect("it is built for unanchored searches");
        for &byte in value {
            state = automaton.next_state(Anchored::No, state, byte);
            if let Some(seen @ false) = seen.get_mut(usize::from(byte)) {
                *seen = true;
                found.add(self.by_byte.get(usize::from(byte)));
            }
            if automaton.is_match(state) {
                for index in 0..automaton.match_len(state) {
                    found
                        .add(self.by_literal.get(automaton.match_pattern(state, index).as_usize()));
                }
            }
        }
        found
    }
}

/// The rarest clauses that every match of an expression meets.
pub(crate) fn required(hir: &Hir) -> Vec<Clause> {
    analyse(hir).into_clauses()
}

enum Analysis {
    /// Every match is one of these.
    Exactly(Literals),
    Requires(Vec<Clause>),
}

impl Analysis {
    fn into_clauses(self) -> Vec<Clause> {
        match self {
            Self::Exactly(literals) => Clause::new(literals).into_iter().collect(),
            Self::Requires(clauses) => clauses,
        }
    }
}

impl Clause {
    fn new(mut literals: Literals) -> Option<Self> {
        for literal in &mut literals {
            literal.truncate(LITERAL_BYTES_MAX);
        }
        literals.sort_unstable();
        literals.dedup_by(|longer, shorter| longer.starts_with(shorter));
        if literals.len() > CLAUSE_LITERALS_MAX || literals.first().is_some_and(Vec::is_empty) {
            return None;
        }
        let of_byte = |byte: &u8| match byte {
            b' ' => 0.15,
            b'a'..=b'z' => 0.06,
            b'0'..=b'9' | b'.' | b',' | b'-' | b'_' | b'/' => 0.01,
            _ => 0.0005,
        };
        let frequency =
            literals.iter().map(|literal| literal.iter().map(of_byte).product::<f64>()).sum();
        Some(Self { literals, frequency })
    }
}

fn analyse(hir: &Hir) -> Analysis {
    let anything = Analysis::Requires(Vec::new());
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => Analysis::Exactly(vec![Vec::new()]),
        HirKind::Literal(literal) => Analysis::Exactly(vec![literal.0.to_ascii_lowercase()]),
        HirKind::Class(class) => members(class).map_or(anything, Analysis::Exactly),
        HirKind::Capture(capture) => analyse(&capture.sub),
        HirKind::Repetition(repetition) if repetition.min == 0 => anything,
        HirKind::Repetition(repetition) => Analysis::Requires(required(&repetition.sub)),
        HirKind::Concat(parts) => concatenation(parts),
        HirKind::Alternation(branches) => alternation(branches),
    }
}

/// The bytes of a class, unless they are too many to tell anything.
fn members(class: &Class) -> Option<Literals> {
    const MEMBERS_MAX: usize = 32;
    let class = match class {
        Class::Bytes(class) => class,
        Class::Unicode(class) => &class.to_byte_class()?,
    };
    let mut bytes: Vec<u8> =
        class.iter().flat_map(|range| range.start()..=range.end()).take(MEMBERS_MAX + 1).collect();
    if bytes.len() > MEMBERS_MAX {
        return None;
    }
    bytes.make_ascii_lowercase();
    bytes.sort_unstable();
    bytes.dedup();
    Some(bytes.into_iter().map(|byte| vec![byte]).collect())
}

fn concatenation(parts: &[Hir]) -> Analysis {
    let mut clauses = Vec::new();
    let mut run = vec![Vec::new()];
    let mut is_exact = true;
    for part in parts {
        let next = match analyse(part) {
            Analysis::Exactly(ends)
                if run.len() == 1 || ends.len() == 1 || run.len() * ends.len() <= PRODUCT_MAX =>
            {
                run = run
                    .iter()
                    .flat_map(|start| ends.iter().map(move |end| [start.as_slice(), end].concat()))
                    .collect();
                continue;
            }
            Analysis::Exactly(literals) => literals,
            Analysis::Requires(inner) => {
                clauses.extend(inner);
                vec![Vec::new()]
            }
        };
        is_exact = false;
        clauses.extend(Clause::new(std::mem::replace(&mut run, next)));
    }
    if is_exact {
        return Analysis::Exactly(run);
    }
    clauses.extend(Clause::new(run));
    rarest(clauses)
}

fn alternation(branches: &[Hir]) -> Analysis {
    let branches: Vec<_> = branches.iter().map(analyse).collect();
    let exact = branches.iter().map(|branch| match branch {
        Analysis::Exactly(literals) => Some(literals.as_slice()),
        Analysis::Requires(_) => None,
    });
    if let Some(exact) = exact.collect::<Option<Vec<_>>>() {
        return Analysis::Exactly(exact.concat());
    }
    // Any choice of one clause from each branch makes a clause of the whole.
    let branches: Vec<_> = branches.into_iter().map(Analysis::into_clauses).collect();
    let union = |rank: usize| {
        let chosen = branches
            .iter()
            .map(|clauses| Some(clauses.get(rank).or(clauses.first())?.literals.as_slice()));
        Clause::new(chosen.collect::<Option<Vec<_>>>()?.concat())
    };
    rarest((0..branches.iter().map(Vec::len).max().unwrap_or(0)).filter_map(union).collect())
}

fn rarest(mut clauses: Vec<Clause>) -> Analysis {
    clauses.sort_by(|one, other| one.frequency.total_cmp(&other.frequency));
    clauses.dedup_by(|one, other| one.literals == other.literals);
    clauses.truncate(
        clauses.partition_point(|clause| clause.frequency <= FREQUENCY_MAX).clamp(1, CLAUSES),
    );
    Analysis::Requires(clauses)
}

#[cfg(test)]
mod tests;
