//! Removes greetings, polite openings and thanks from both ends of a question.

use super::tokens::{Kind, Token, strip_suffix};
use super::words::{CLAUSE_OPENERS, FUNCTION_WORDS, QUESTION_WORDS, WORDING_TASKS, has};

const GREETINGS: &str = "hi there,hello there,hey there,hi,hello,hey,good morning,good afternoon,good evening,excuse me,sorry,\
    ok so,so um,hi team,hello team,hi all,hey guys,yo,ugh,hiya,also,anyway,morning,hi everyone,\
    dumb question,silly question,uh,umm,oh,alright,quick one,quick q,sorry to bother you,i am curious,help,please help,\
    подскажите,скажите,добрый день,oi,ola,bom dia,buenos dias,buongiorno,merhaba,cześć,hoi,hej,xin chào,שלום,\
    ok,okay,so,well,um,hmm,by the way,btw,quick question,a quick question,one quick question,just a quick question,question,i have a question,\
    just wondering,just curious,i was wondering,out of curiosity,hallo,guten tag,bonjour,salut,hola,ciao,olá,привет,здравствуйте,\
    你好,您好,こんにちは,すみません,안녕하세요,مرحبا,नमस्ते";
/// Like the openers of a clause, they may follow a greeting without a comma.
const OPENERS: &str =
    "who which please whats my will would did explain give write suggest recommend tell so um";
const PLEAS: &str = "please,kindly,pls,plz,bitte,por favor,per favore,s'il vous plaît,s'il te plaît,\
    s'il vous plait,s'il te plait,svp,lütfen,пожалуйста,من فضلك,कृपया";
const THANKS: &str = "ty,tia,thanks a bunch,much appreciated,any help appreciated,any help is appreciated,any ideas,just curious,just wondering,\
    please help,help please,please advise,can you help,muchas gracias,merci beaucoup,many thanks,thanks,thank you,thanks a lot,thanks so much,thank you so much,thank you very much,\
    thanks in advance,thank you in advance,thanks for your help,thx,cheers,danke,vielen dank,merci,gracias,grazie,obrigado,\
    obrigada,спасибо,谢谢,ありがとう,감사합니다,شكرا,धन्यवाद";
const REQUESTS: &str = "can you,could you,would you,will you,can u,could u,can someone";
/// Before other verbs, "can you" may ask about an ability: "Can you freeze milk?"
const REQUESTED: &str = "please kindly tell explain describe list give show write summarize suggest recommend help define \
    translate provide name compare calculate draft convert solve plan create generate send outline walk rewrite proofread \
    summarise share teach find make";
const INQUIRIES: &str = "tell me,let me know,does anyone know,anyone know,any idea,can someone tell me,\
    do you know,i would like to know,i want to know,i need to know,i wonder,may i ask,can i ask";
/// Of each end.
const PHRASES_MAX: usize = 6;

pub(super) fn strip<'t, 'a>(all: &'t [Token<'a>]) -> &'t [Token<'a>] {
    let mut tokens = all;
    for step in [strip_opening, strip_closing] {
        for _ in 0..PHRASES_MAX {
            let Some(shorter) = step(tokens).filter(|it| is_substantial(it)) else { break };
            tokens = shorter;
        }
    }
    // In "Hello, how are you? Translate that", the greeting is part of the material.
    let has_mentions = all.iter().any(|it| it.kind == Kind::Mentioned);
    let mut start = tokens.iter().take(4).take_while(|it| it.kind != Kind::Pause);
    if has_mentions && !start.any(|it| has(WORDING_TASKS, &it.key)) { all } else { tokens }
}

/// In "Fine, thanks", the courtesy is much of the message. A script without spaces has a sentence in one token.
fn is_substantial(tokens: &[Token<'_>]) -> bool {
    let mut words = tokens.iter().filter(|it| it.kind != Kind::Pause);
    words.next().is_some_and(|first| first.key.len() > 15 || words.next().is_some())
}

fn strip_opening<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<&'t [Token<'a>]> {
    let after = |phrases: &str, may_follow: fn(&Token<'_>) -> bool| {
        phrases.split(',').find_map(|phrase| {
            let remaining = phrase.split(' ').try_fold(tokens, |tokens, word| {
                let (first, others) = tokens.split_first()?;
                (first.kind != Kind::Material && first.key == word).then_some(others)
            })?;
            let (next, others) = remaining.split_first()?;
            if next.kind == Kind::Pause || has(": - – —", &next.key) {
                // A dash before a number is its sign.
                return others
                    .first()
                    .is_some_and(|it| {
                        next.kind == Kind::Pause || it.key.starts_with(char::is_alphabetic)
                    })
                    .then_some(others);
            }
            may_follow(next).then_some(remaining)
        })
    };
    after(GREETINGS, |next| has(CLAUSE_OPENERS, &next.key) || has(OPENERS, &next.key))
        .or_else(|| after(PLEAS, |next| !has("in or vs and", &next.key)))
        .or_else(|| after(REQUESTS, |next| has(REQUESTED, &next.key)))
        .or_else(|| after(INQUIRIES, |next| has(QUESTION_WORDS, &next.key)))
}

fn strip_closing<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<&'t [Token<'a>]> {
    let (last, before) = tokens.split_last()?;
    // After a word, it may be the subject: "What is the code of 🙂".
    let is_face =
        last.kind != Kind::Material && last.key.chars().all(|c| matches!(c, '😀'..='🙏' | '🤔'));
    if (is_face || last.is_in(":) :( :/ lol"))
        && before.last().is_some_and(|it| {
            it.kind == Kind::Pause || (before.len() > 4 && !has(FUNCTION_WORDS, &it.key))
        })
        && before
            .iter()
            .any(|it| it.written == "?" || it.is_in(QUESTION_WORDS) || it.is_in("thanks please"))
        && !before
            .iter()
            .any(|it| it.is_in("this emoji emoticon symbol mean type use send sent reply feel"))
    {
        return Some(before);
    }
    let tokens = if last.kind == Kind::Pause { before } else { tokens };
    let before = |phrases: &str, may_precede: fn(&Token<'_>) -> bool| {
        let mut found = phrases.split(',').filter_map(|phrase| strip_suffix(tokens, phrase));
        found.find(|before| before.last().is_some_and(may_precede))
    };
    before(THANKS, |previous| previous.kind == Kind::Pause)
        .or_else(|| {
            before(
                "exactly,roughly,anyway,by the way,btw,though,any tips,any advice,if possible",
                |previous| previous.kind == Kind::Pause,
            )
        })
        .or_else(|| before(PLEAS, |previous| previous.kind == Kind::Pause))
        .or_else(|| {
            before("please help,please,por favor,thanks in advance,thx", |previous| {
                !has(FUNCTION_WORDS, &previous.key) || previous.is_in("is are do it me up")
            })
        })
        .or_else(|| {
            tokens
                .first()
                .filter(|it| it.is_in(QUESTION_WORDS) || it.is_in("can is are do does should"))
                .and_then(|_| {
                    before("thanks,thank you,exactly,anyway,btw", |previous| {
                        !has(FUNCTION_WORDS, &previous.key)
                            && !previous.is_in("give send express write many")
                            && previous.key.chars().all(char::is_alphabetic)
                    })
                })
        })
        .or_else(|| {
            // Not "Explain what is best for me".
            let is_simple =
                tokens.first()?.is_in("explain summarize define describe convert solve calculate")
                    && !tokens.iter().any(|it| it.is_in("what which why best right is are"));
            before("for me,to me", |_| true).filter(|_| is_simple)
        })
}
