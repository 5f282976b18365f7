//! The vocabulary of the wording check. Lists are separated by spaces.

pub(super) const ARTICLES: &str = "a an the";
pub(super) const QUESTION_WORDS: &str = "how what when where which who why";
pub(super) const SUBJECTS: &str = "i you he she it we they this that there the my your";
/// Punctuation before them is optional.
pub(super) const CLAUSE_OPENERS: &str =
    "and but or how what when where why can could should is are do does i any";
pub(super) const FUNCTION_WORDS: &str = "a am an and are as at be by can do for from he hi i if in is it me my no not of on or \
    so than the to up us was we who with";
/// One of them marks a text as English.
pub(super) const ENGLISH: &str = "the what whats how why when where which who can could does is are you my your for with of to and \
    about from this it please explain write give list tell convert should plan best recommend suggest describe summarize summarise \
    need have did get make than vs versus without between any";
/// After these labels, a colon introduces the question itself, and not material to work on.
pub(super) const QUESTION_LABELS: &str = "question q user customer human asks me wondering curious";
/// They make the exact wording the subject of a request.
pub(super) const WORDING_TASKS: &str = "translate translation spell spelled spelt spelling misspelled grammar grammatical \
    grammatically proofread punctuate punctuation capitalize capitalise capitalized capitalization uppercase lowercase typo typos \
    correct rewrite rephrase paraphrase repeat echo say pronounce word phrase letters characters syllables vowels anagram palindrome \
    rhyme rhymes backwards regex encode decode base64 md5 sha256 ascii übersetze korrigiere traduis traduisez corrige traduce \
    traduci traduza переведи исправь";
pub(super) const LANGUAGES: &str = "english german french spanish italian portuguese dutch russian chinese japanese korean arabic hindi";
pub(super) const CODE_SIGNS: [&str; 12] =
    ["=", "{", "[", "_", "\\", "|", "()", "</", "```", ";\n", "\n  ", "\n\t"];
/// Their case selects a meaning.
pub(super) const CASE_SENSITIVE: &str = "polish turkey china march may august apple mercury nice reading mobile bill mark will \
    jersey chad lent amazon shell target cancer aids ram sat act led sad pin cat mbps gbps kbps mbit mwh mpa mhz cal true false none null";
/// They look like units or identifiers, but have one meaning in any case.
pub(super) const CASELESS: &str = "ai uk eu tv pc ip id ok ui os js vs go iphone ipad ios macos ebay c++ c# node.js 2fa \
    covid-19 covid19 e-mail vue.js next.js s3 ec2 ps4 ps5 mp3 mp4 ipv4 ipv6 utf-8 b12 3d html5 cv qr hr vm";
/// An "a" after them may be a letter.
pub(super) const LETTERED: &str =
    "vitamin hepatitis influenza type plan class option grade group series section column variable";
pub(super) const CHANGED_BY_ARTICLE: &str = "few little lot bit while most least last next first second third half quarter \
    hundred thousand million number time space question people minor major record prison work paper glass iron chicken";
/// The dictionary lacks them, and they look like a typo or a compound of other words.
pub(super) const TECHNICAL: &str = "redis async mutex struct const uniq chown chroot rsync fsync sprintf scala numpy conda \
    nosql systemd journald dockerd containerd tumblr flickr grindr iterm trie inode uint unmount umount umask typeof readline \
    vaping inline slideshow";
pub(super) const CHANGED_BY_QUOTES: &str =
    "this that these those you she they him her them something anything nothing everything";

/// Contractions, abbreviations and common misspellings that are no other word. `+` separates the words of a replacement.
const VARIANTS: &str = "can't=cannot cant=cannot won't=will+not wont=will+not dont=do+not doesnt=does+not didnt=did+not isnt=is+not \
    arent=are+not wasnt=was+not hasnt=has+not havent=have+not shouldnt=should+not couldnt=could+not whats=what+is wheres=where+is \
    whos=who+is hows=how+is thats=that+is im=i+am ive=i+have i'd=i+would let's=let+us pls=please plz=please ur=your versus=vs \
    e-mail=email wi-fi=wifi okay=ok node.js=nodejs vue.js=vuejs next.js=nextjs covid-19=covid+19 covid19=covid+19 401(k)=401k \
    U.S=US U.K=uk a.m=am p.m=pm percent=% w/=with w/o=without wanna=want+to gonna=going+to abt=about ppl=people hrs=hours mins=minutes \
    approx=approximately thru=through whens=when+is theres=there+is youre=you+are wouldnt=would+not werent=were+not e-book=ebook \
    kilometers=km kilometres=km kilograms=kg centimeters=cm centimetres=cm cheque=check mould=mold yoghurt=yogurt analyse=analyze \
    practise=practice ageing=aging learnt=learned towards=toward aeroplane=airplane judgement=judgment enrol=enroll mum=mom \
    alot=a+lot yuo=you cna=can info=information teh=the hte=the adn=and wht=what hwo=how wich=which fro=for \
    shoud=should shuold=should waht=what whta=what calender=calendar \
    1st=first 2nd=second 3rd=third tablespoon=tbsp tablespoons=tbsp teaspoon=tsp teaspoons=tsp ounces=oz lbs=lb milligrams=mg \
    millimeters=mm milliliters=ml yrs=years yr=year secs=seconds avg=average govt=government bday=birthday cuz=because A/C=AC \
    amongst=among burnt=burned racquet=racket doughnut=donut pyjamas=pajamas kerb=curb plough=plow cosy=cozy adviser=advisor \
    adaptor=adapter omelette=omelet chilli=chili draught=draft disc=disk whisky=whiskey grey=gray tyre=tire tyres=tires \
    aluminium=aluminum programme=program catalogue=catalog maths=math jewellery=jewelry centred=centered";
/// British and American beginnings of words.
const STEMS: &str = "oestro=estro oesoph=esoph sulph=sulf odour=odor fibre=fiber mould=mold sceptic=skeptic \
    offence=offense licence=license defence=defense enrolm=enrollm instalm=installm";

pub(super) fn has(list: &str, word: &str) -> bool {
    // Searching is much faster than splitting, and rules out most words.
    list.contains(word) && list.split(' ').any(|known| known == word)
}

/// The words that an English word stands for, if it is not in its usual form.
pub(super) fn usual_form(word: &str) -> Option<String> {
    let lookup = |list: &'static str, start: &str| {
        let list = if list.contains(start) { list } else { "" };
        list.split(' ').filter_map(|pair| pair.split_once('='))
    };
    if let Some((_, usual)) =
        lookup(VARIANTS, &format!("{word}=")).find(|(variant, _)| *variant == word)
    {
        return Some(usual.replace('+', " "));
    }
    if let Some(subject) = word.strip_suffix("'s") {
        let is_verb = has(QUESTION_WORDS, subject) || has("it that there here", subject);
        return if is_verb {
            Some(format!("{subject} is"))
        } else {
            super::spelling::american(subject).map(|it| it + "'s")
        };
    }
    let endings = [("n't", "not"), ("'re", "are"), ("'m", "am"), ("'ve", "have"), ("'ll", "will")];
    let expanded = endings
        .iter()
        .find_map(|(ending, full)| Some(format!("{} {full}", word.strip_suffix(ending)?)));
    let with_z = || {
        ["e", "ed", "es", "er", "ing", "ation", "ations"].iter().find_map(|ending| {
            let stem = word.strip_suffix(ending)?.strip_suffix("is")?;
            // "Prise" is not "prize".
            (stem.len() > 3 && stem.ends_with(['l', 'm', 'n', 'r', 't', 'g', 'd', 's']))
                .then(|| format!("{stem}iz{ending}"))
        })
    };
    expanded.or_else(with_z).or_else(|| super::spelling::american(word)).or_else(|| {
        lookup(STEMS, word.get(..5)?)
            .find_map(|(british, american)| Some([american, word.strip_prefix(british)?].concat()))
    })
}
