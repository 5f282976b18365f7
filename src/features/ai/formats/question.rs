//! What a semantic cache may compare by meaning, and what must be equal whatever the vectors say.

use serde_json::Value;

use crate::format::Format;
use crate::json::{items, text};

/// Words that turn a question around or count something, in English, German, French, Spanish, Italian, Portuguese, Dutch and Russian.
const NEGATIONS: &str = "not no never none nobody nothing nowhere neither nor without except cannot cant dont doesnt didnt isnt arent \
    wasnt wont shouldnt nicht kein keine keinen keinem keiner nie niemals nichts ohne ne pas jamais rien aucun aucune sans nunca nada sin \
    ningún ninguna non mai senza não sem niet geen nooit zonder не нет без никогда";
const NUMBERS: &str = "zero one two three four five six seven eight nine ten eleven twelve thirteen fourteen fifteen sixteen seventeen \
    eighteen nineteen twenty thirty forty fifty sixty seventy eighty ninety hundred thousand million billion half twice double dozen \
    first second third fourth fifth sixth seventh eighth ninth tenth plus minus times divided ii iii iv vi vii viii ix \
    zwei drei vier fünf sechs sieben acht neun zehn deux trois quatre cinq sept huit neuf dix dos tres cuatro cinco seis siete ocho nueve diez";
/// Operators, and negations and numerals of scripts without blanks.
const SIGNS: &str = "+*/×÷^=<>%$€£不没沒无無非未别一二三四五六七八九十百千万";
const QUOTES: [(char, &str); 9] = [
    ('"', "\""),
    ('`', "`"),
    ('\'', "'"),
    ('“', "”"),
    ('‘', "’"),
    ('„', "“”"),
    ('«', "»"),
    ('»', "«"),
    ('「', "」"),
];

/// Which earlier messages must be equal. The system prompt always must.
#[derive(Debug, Clone, Copy, Default)]
pub struct History {
    pub ignores_assistant: bool,
    pub ignores_tools: bool,
    /// The last so many, the question included; 0 is all.
    pub messages: usize,
}

/// Takes the user's last words out of `body`; what is left is their context. `None` where it ends with anything else.
pub fn take(body: &mut Value, format: Format, history: History) -> Option<String> {
    let list = match format {
        Format::Responses => body.get_mut("input")?,
        Format::Chat | Format::Messages | Format::Custom => body.get_mut("messages")?,
        Format::Embeddings | Format::Gemini | Format::Converse => return None,
    };
    if let Value::String(question) = list {
        return Some(std::mem::take(question));
    }
    let messages = list.as_array_mut()?;
    let last =
        messages.last_mut().filter(|last| last.get("role").is_some_and(|role| role == "user"))?;
    let question = match last.get_mut("content")? {
        Value::Array(parts) => parts.last_mut()?.get_mut("text")?,
        content => content,
    };
    let Value::String(question) = question else { return None };
    let question = std::mem::take(question);
    let mut back = messages.len() + 1;
    messages.retain(|message| {
        back -= 1;
        let is_result =
            |part: &Value| matches!(text(&part["type"]), "tool_result" | "function_call_output");
        match text(&message["role"]) {
            "system" | "developer" => true,
            _ if back == 1 => true,
            _ if history.messages > 0 && back > history.messages => false,
            "assistant" => !history.ignores_assistant,
            role => {
                !history.ignores_tools
                    || !(role == "tool"
                        || is_result(message)
                        || items(&message["content"]).iter().any(is_result))
            }
        }
    });
    Some(question)
}

/// Takes out of a body of no known format the longest text that `question` was made from.
pub fn take_source(body: &mut Value, question: &str) {
    fn longest<'a>(value: &'a mut Value, question: &str) -> Option<&'a mut String> {
        let inner: Vec<&mut Value> = match value {
            Value::String(text) => return question.contains(text.as_str()).then_some(text),
            Value::Array(items) => items.iter_mut().collect(),
            Value::Object(members) => members.values_mut().collect(),
            _ => return None,
        };
        inner.into_iter().filter_map(|value| longest(value, question)).max_by_key(|text| text.len())
    }
    if let Some(source) = longest(body, question) {
        source.clear();
    }
}

/// Numbers, negations and quoted words, in their order: vectors hardly tell them apart.
pub fn facts(question: &str) -> Vec<String> {
    let mut facts = quoted(question);
    let is_among = |list: &str, word: &str| list.split(' ').any(|known| known == word);
    for word in question.to_lowercase().replace('’', "'").split_whitespace() {
        if word == "-" || word.contains(char::is_numeric) {
            facts.push(word.trim_end_matches(['.', ',', ';', ':', '?']).to_owned());
            continue;
        }
        facts.extend(word.chars().filter(|letter| SIGNS.contains(*letter)).map(String::from));
        for word in word.split(|letter: char| !letter.is_alphabetic() && letter != '\'') {
            if word.ends_with("n't") || word.contains("ない") || is_among(NEGATIONS, word) {
                facts.push("not".to_owned());
            } else if is_among(NUMBERS, word) {
                facts.push(word.to_owned());
            }
        }
    }
    facts
}

fn quoted(question: &str) -> Vec<String> {
    let (mut found, mut letters, mut is_in_word) = (Vec::new(), question.chars().peekable(), false);
    while let Some(letter) = letters.next() {
        // Inside of a word it is an apostrophe.
        if let Some((_, closers)) =
            QUOTES.iter().find(|(opener, _)| *opener == letter && !(is_in_word && letter == '\''))
        {
            let mut inside = String::new();
            while let Some(next) = letters.next() {
                let is_apostrophe = "'’".contains(next)
                    && letters.peek().is_some_and(|after| after.is_alphabetic());
                if closers.contains(next) && !is_apostrophe {
                    break;
                }
                inside.push(next);
            }
            found.push(inside);
        }
        is_in_word = letter.is_alphanumeric();
    }
    found
}

/// Cosine distance: 0 for one direction, up to 2. `None` for vectors that cannot be compared.
pub fn distance(one: &[f32], other: &[f32]) -> Option<f32> {
    let sums = one
        .iter()
        .zip(other)
        .fold([0.0; 3], |[both, left, right], (a, b)| [both + a * b, left + a * a, right + b * b]);
    let [both, left, right]: [f32; 3] = sums;
    let distance = 1.0 - both / (left * right).sqrt();
    (one.len() == other.len() && distance.is_finite()).then(|| distance.max(0.0))
}
