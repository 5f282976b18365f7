//! Ways to write the same word or number: hyphens, units, separators and optional accents.

use super::words::has;

const UNITS: &str = "% km cm mm kg mg g ml lb lbs oz ft mph am pm min GB MB TB °C °F";
/// Without their accents, these are common words with another meaning.
const ACCENTED: &str = "papá papás mamá sí él tú té sé dé où là dès sûr mûr dû côte côté pâte pâté tâche pêche péché país \
    avó avô pôde pôr maçã coco cocô però metà papà àncora rosé exposé inglés maße maßen buße sábana все всё нёбо ποτέ νομός γερός";
const PLAIN_LETTERS: [(&str, &str); 27] = [
    ("áàãâą", "a"),
    ("éèêëęě", "e"),
    ("íìîïı", "i"),
    ("óòôõ", "o"),
    ("úùû", "u"),
    ("ä", "ae"),
    ("ö", "oe"),
    ("ü", "ue"),
    ("ё", "е"),
    ("أإ", "ا"),
    ("ά", "α"),
    ("έ", "ε"),
    ("ή", "η"),
    ("ί", "ι"),
    ("ό", "ο"),
    ("ύ", "υ"),
    ("ώ", "ω"),
    ("çćč", "c"),
    ("śšş", "s"),
    ("żźž", "z"),
    ("ł", "l"),
    ("ń", "n"),
    ("ğ", "g"),
    ("ř", "r"),
    ("ß", "ss"),
    ("ँ", "ं"),
    ("’", "'"),
];
/// One of them marks a language whose accents are often left out. In Vietnamese or Czech, they tell too many short words apart.
pub(super) const OPTIONAL_ACCENTS: &str = "the what why how where should cómo como cuál cual qué que dónde donde cuánto cuanto cuándo \
    cuando puedo el qual onde quanto posso comment quel quelle est les pourquoi combien il wie was ich ist der die das";

/// The parts of "side-effects" or "3-day", but not of "x-y" or "3-5".
pub(super) fn hyphenated(word: &str) -> Option<impl Iterator<Item = &str>> {
    let is_word = |it: &str| it.len() > 1 && it.bytes().all(|byte| byte.is_ascii_alphabetic());
    let (first, others) = word.split_once('-')?;
    let is_compound = (is_word(first) || is_digits(first))
        && others.split('-').all(is_word)
        && word.split('-').any(|part| part.len() > 2);
    is_compound.then(|| word.split('-'))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The usual form of "5km" or "$10,000" in English.
pub(super) fn number(word: &str) -> Option<String> {
    let (amount, unit) = word.split_at(word.rfind(|c: char| c.is_ascii_digit())? + 1);
    let digits = amount.trim_start_matches(['$', '£']);
    // "100,200" may be a list.
    let is_grouped = (digits != amount || digits.ends_with(",000"))
        && digits.split(',').all(is_digits)
        && digits.split(',').skip(1).all(|group| group.len() == 3);
    let is_amount = is_grouped || digits.split('.').all(is_digits);
    (is_amount && (unit.is_empty() || has(UNITS, unit)) && !has("3g 4g 5g", word))
        .then(|| format!("{} {unit}", amount.replace(',', "")))
}

pub(super) fn without_accents(word: &str, includes_latin: bool) -> String {
    // A final accent marks a tense: "pago" and "pagó", "mange" and "mangé".
    let is_tense = (word.ends_with(['ó', 'é']) || word.ends_with("rá"))
        && !has("qué café perché résumé sauté soufflé fiancé cliché", word);
    let is_latin = word.bytes().any(|byte| byte.is_ascii_alphabetic());
    if word.is_ascii()
        || word.len() <= 2
        || is_tense
        || has(ACCENTED, word)
        || (is_latin && !includes_latin && word.chars().count() < 7)
    {
        return word.to_owned();
    }
    let mut plain = String::new();
    for letter in word.chars() {
        match PLAIN_LETTERS.iter().find(|(accented, _)| accented.contains(letter)) {
            Some((_, replacement)) => plain.push_str(replacement),
            None => plain.push(letter),
        }
    }
    plain
}

/// Whether it is a number, a variable or an operator, or several of them without spaces.
pub(super) fn is_formula(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_digit() || "xy+-*/^=().".contains(c))
}

/// Chinese and Japanese have no spaces between words.
pub(super) fn is_unspaced(letter: char) -> bool {
    matches!(letter, '\u{3041}'..='\u{30ff}' | '\u{4e00}'..='\u{9fff}')
}
