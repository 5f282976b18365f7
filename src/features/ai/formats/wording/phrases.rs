//! Gives English phrases their usual form.

use super::tokens::{Kind, Token, strip_suffix};
use super::words::{FUNCTION_WORDS, LANGUAGES, QUESTION_WORDS, has};

/// Three consecutive words, and what replaces the middle one. An empty list stands for any word.
const RULES: [(&str, &str, &str, &str); 19] = [
    (QUESTION_WORDS, "exactly", "", ""),
    ("", "actually basically", "", ""),
    ("i you we", "really", "need want have do", ""),
    ("", "just", "keeps keep stopped cannot wondering", ""),
    ("i", "just", "want need", ""),
    ("you i", "please kindly", "tell explain give show write help list get have", ""),
    ("write give show find recommend suggest", "me", "a an the some how 3 5 10", ""),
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
const PHRASES: [(&str, &str); 12] = [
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
];
/// Before them, "how do you" means anybody. "How do you store my data?" does not.
const IMPERSONAL: &str = "make cook boil bake find calculate convert solve write create install initialize \
    reverse sort remove clean fix tie play declare merge reset change add get center read treat undo set grow";
/// They have one meaning as one word or two, unlike "everyday" or "blackbird".
const COMPOUNDS: &str = "login logout signup signin setup backup checkout checkin workout website webpage username filename \
    hostname database dataset dataframe email ebook ecommerce wifi online offline smartphone cellphone healthcare skincare \
    childcare daycare timezone timeout timestamp runtime frontend backend dropdown checkbox popup plugin screenshot homepage \
    heartrate powerbank giftcard roadtrip roundtrip carryon layover jetlag nonprofit nonstop nonstick coworker preorder preheat \
    reinstall restart reboot lightbulb icecream sourdough dishwasher sunscreen weekend password voicemail touchscreen hotspot \
    hashmap whitespace spreadsheet cashback paycheck pushups warmup lifespan lifecycle zipcode postcode cybersecurity blockchain";

/// Applies the rules to the end of `tokens`.
pub(super) fn unify(tokens: &mut Vec<Token<'_>>) {
    replace_word(tokens);
    if let [.., first, second] = tokens.as_mut_slice()
        && [first.kind, second.kind] == [Kind::English; 2]
    {
        let joined = [first.key.as_str(), &second.key].concat();
        if has(COMPOUNDS, &joined) || has(COMPOUNDS, joined.trim_end_matches('s')) {
            first.key = joined;
            tokens.pop();
        }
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
    if let Some((start, [verb, others @ ..])) = tokens.split_at_checked(3)
        && strip_suffix(start, "how do you").is_some()
        && verb.is_in(IMPERSONAL)
        && !others.iter().any(|it| {
            it.is_in("my me our us your yourself money paid prices fees shipping data answers")
        })
    {
        tokens.splice(1..3, [Token::new(Kind::English, "to", "to")]);
    }
}

/// Turns "In Python, how do I…" into "How do I… in Python", if that is the whole text.
pub(super) fn move_topic(tokens: &mut [Token<'_>]) {
    if let [preposition, _, question, others @ ..] = &*tokens
        && preposition.is_in("in on")
        && question.is_in("how what")
        && others.iter().all(|it| it.kind == Kind::English)
    {
        tokens.rotate_left(2);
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
