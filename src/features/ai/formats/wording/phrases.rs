//! Gives English phrases their usual form.

use super::tokens::{Kind, Token, strip_suffix};
use super::words::{FUNCTION_WORDS, LANGUAGES, QUESTION_WORDS, has};

/// Three consecutive words, and what replaces the middle one. An empty list stands for any word.
const RULES: [(&str, &str, &str, &str); 17] = [
    (QUESTION_WORDS, "exactly", "", ""),
    ("", "actually basically", "", ""),
    ("", "just", "keeps keep stopped cannot wondering", ""),
    ("you i", "please kindly", "tell explain give show write help list get have", ""),
    ("write give show find recommend suggest", "me", "a an the some how 3 5 10 three five ten", ""),
    ("recommend suggest are list give", "some", "good tips ideas examples ways common easy", ""),
    ("check checks know tell test see determine wondering", "whether", "", "if"),
    ("prove think know says true ensure sure", "that", "there the i my it you a we", ""),
    ("are is", "there", "in", ""),
    ("all both", "of", "the my your these", ""),
    ("off outside inside", "of", "the my a", ""),
    ("times hours calories drink eat steps once twice", "per", "day week month year night", "a"),
    ("when", "should", "i", "do"),
    ("where", "can", "i", "do"),
    ("how", "should", "i", "do"),
    ("do can could would will are thank did", "u", "", "you"),
    ("what how where why", "r", "the you u my your some", "are"),
];
const PHRASES: [(&str, &str); 16] = [
    ("how do i", "how to"),
    ("how can i", "how to"),
    ("how would i", "how to"),
    ("how could i", "how to"),
    ("how does one", "how to"),
    ("what should i do", "what do i do"),
    ("explain to me", "explain"),
    ("you please", "you"),
    ("in order to", "to"),
    ("i would like to", "i want to"),
    ("the the", "the"),
    ("my my", "my"),
    ("suggest a few", "suggest some"),
    ("recommend a few", "recommend some"),
    ("give a few", "give some"),
    ("am i able to", "can i"),
];
/// With them, "how do you" concerns either party, as in "How do you store my data?", and does not mean anybody.
const PERSONAL: &str = "my me our us your yourself money paid prices fees shipping data answers information refunds returns orders \
    payments passwords users customers feel think know like work do handle decide learn remember see view rate compare differ";
const NUMBERS: &str = "two three four five six seven eight nine ten eleven twelve";
/// Before them, a number is an amount, and no part of a name.
const MEASURES: &str = "second minute hour day night week month year time people cup tbsp tsp mile km kg pound sentence paragraph";

/// Applies the rules to the end of `tokens`.
pub(super) fn unify(tokens: &mut Vec<Token<'_>>) {
    replace_word(tokens);
    // "Stop it from ringing" is "stop it ringing".
    if let [before @ .., from, verb] = tokens.as_slice()
        && from.is_in("from")
        && verb.key.ends_with("ing")
        && before.iter().rev().take(5).any(|it| it.is_in("stop prevent"))
    {
        tokens.remove(tokens.len() - 2);
    }
    for (phrase, usual) in PHRASES {
        if let Some(length) = strip_suffix(tokens, phrase).map(<[_]>::len) {
            tokens.truncate(length);
            tokens.extend(usual.split(' ').map(|word| Token::new(Kind::English, word, word)));
            return;
        }
    }
}

fn replace_word(tokens: &mut Vec<Token<'_>>) {
    let [before @ .., word, next] = tokens.as_mut_slice() else { return };
    if word.key == "into" && word.kind != Kind::Material && has(LANGUAGES, &next.key) {
        word.key = "to".into();
    }
    if word.kind != Kind::English || next.kind == Kind::Pause || has("mean vs or", &next.key) {
        return;
    }
    if let Some(index) = NUMBERS.split(' ').position(|it| it == word.key)
        && (has(MEASURES, next.key.trim_end_matches('s'))
            || before.last().is_some_and(|it| {
                it.is_in("me give list name suggest recommend write top for with")
            }))
    {
        word.key = (index + 2).to_string();
    }
    let rule = RULES.iter().find(|(left, middle, right, _)| {
        word.is_in(middle)
            && (left.is_empty() || before.last().is_some_and(|it| it.is_in(left)))
            && (right.is_empty() || next.is_in(right))
    });
    let is_word = |it: &Token<'_>| it.key.len() > 3 && it.key.chars().all(char::is_alphabetic);
    match (rule, word.key.as_str()) {
        (Some((.., "")), _) => drop(tokens.remove(tokens.len() - 2)),
        (Some((.., usual)), _) => word.key = (*usual).into(),
        (_, "which") if before.is_empty() => word.key = "what".into(),
        (_, "an") if !has(FUNCTION_WORDS, &next.key) => word.key = "a".into(),
        (_, "&") if is_word(next) && before.last().is_some_and(is_word) => word.key = "and".into(),
        _ => {}
    }
}

/// Turns "How do you boil an egg" into "How to boil an egg", unless the question concerns either party.
pub(super) fn make_impersonal(tokens: &mut Vec<Token<'_>>) {
    if let Some((start, others @ [_, _, ..])) = tokens.split_at_checked(3)
        && (strip_suffix(start, "how do you").is_some()
            || strip_suffix(start, "how can you").is_some())
        && !others.iter().any(|it| it.is_in(PERSONAL))
    {
        tokens.splice(1..3, [Token::new(Kind::English, "to", "to")]);
    }
}

/// Turns "In Python, how do I…" into "How do I… in Python", if that is the whole text.
pub(super) fn move_topic(tokens: &mut [Token<'_>]) {
    let has_topic = tokens
        .first()
        .is_some_and(|it| it.is_in("in on at for with without as if after before during using"))
        || matches!(&*tokens, [when, verb, ..] if when.is_in("when while") && (verb.key == "i" || verb.key.ends_with("ing")));
    if !has_topic || tokens.iter().any(|it| it.kind != Kind::English) {
        return;
    }
    let question = tokens
        .iter()
        .position(|it| it.is_in(QUESTION_WORDS) && it.key != "when")
        .or_else(|| tokens.iter().position(|it| it.is_in("can should do does is are")));
    if let Some(start @ 2..) = question {
        tokens.rotate_left(start);
    }
}

/// Turns "Why does it not start" into "Why doesn't it start", if it is one clause.
pub(super) fn move_negation(tokens: &mut [Token<'_>]) {
    if let [why, _, clause @ ..] = tokens
        && why.is_in("why")
        && let Some(end) = clause.iter().take(5).position(|it| it.is_in("not"))
        && !clause.iter().any(|it| it.is_in("really just usually always only"))
        && let Some(subject) = clause.get_mut(..=end)
        && !subject
            .iter()
            .any(|it| it.is_in("all some every many who that when if and but to is are do does"))
    {
        subject.rotate_right(1);
    }
}

/// The part of "What is the capital of France" that people type into a search box.
pub(super) fn looked_up<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<&'t [Token<'a>]> {
    let [what, verb, subject @ ..] = tokens else { return None };
    let is_lookup = what.is_in("what")
        && verb.is_in("is are")
        && subject.first()?.is_in("the")
        && subject.iter().take(5).any(|it| it.is_in("of between best"));
    is_lookup.then_some(subject)
}
