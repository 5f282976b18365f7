//! Secrets are found, and ordinary data is not.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::json;

use super::*;
use crate::json::text;

fn masked(rules: &Rules, plain: &str) -> String {
    text(&checked(rules, &plain.into(), Format::Custom).unwrap()).to_owned()
}

fn masked_in_stream(rules: &Rules, plain: &str) -> String {
    let deltas = pieces(plain).into_iter().map(|piece| json!({"delta": {"text": piece}}));
    let events: Vec<_> = deltas.chain([json!({"type": "message_stop"})]).collect();
    streamed(rules, &events, Format::Messages)
        .unwrap()
        .iter()
        .map(|event| text(&event["delta"]["text"]))
        .collect()
}

/// The same 10,000 values in each run.
fn samples(strategy: impl Strategy<Value = String>) -> impl Iterator<Item = String> {
    let mut runner = TestRunner::deterministic();
    (0..10_000).map(move |_| strategy.new_tree(&mut runner).unwrap().current())
}

fn assert_no_alarm(strategy: impl Strategy<Value = String>) {
    let rules = masking(&Entity::names());
    for sample in samples(strategy) {
        let sentence = format!("see {sample} for more");
        assert_eq!(masked(&rules, &sentence), sentence);
    }
}

#[test]
fn uuids_are_no_entities() {
    assert_no_alarm(any::<u128>().prop_map(|bits| {
        let mut uuid = format!("{bits:032x}");
        for at in [20, 16, 12, 8] {
            uuid.insert(at, '-');
        }
        if bits % 4 == 0 { uuid.to_uppercase() } else { uuid }
    }));
}

#[test]
fn hashes_are_no_entities() {
    assert_no_alarm(any::<u128>().prop_map(|md5| format!("{md5:032x}")));
    assert_no_alarm(any::<(u128, u32)>().prop_map(|(high, low)| format!("{high:032x}{low:08x}")));
    assert_no_alarm(
        any::<[u128; 2]>().prop_map(|[high, low]| format!("sha256:{high:032x}{low:032x}")),
    );
}

#[test]
fn cursors_are_no_entities() {
    assert_no_alarm(any::<(u32, u64)>().prop_map(|(page, id)| {
        let cursor = json!({"page": page, "after": format!("{id:x}")}).to_string();
        match page % 3 {
            0 => STANDARD.encode(cursor),
            1 => format!("next_page_token={}", URL_SAFE_NO_PAD.encode(cursor)),
            _ => format!(
                "{}.{}",
                URL_SAFE_NO_PAD.encode(cursor),
                URL_SAFE_NO_PAD.encode(id.to_be_bytes())
            ),
        }
    }));
}

#[test]
fn article_numbers_are_no_entities() {
    assert_no_alarm((0..1_000_000_000_000_u64).prop_map(|number| {
        let start = format!("{number:012}");
        let weighed = start.bytes().zip([1, 3].into_iter().cycle());
        let sum: u32 = weighed.map(|(digit, weight)| u32::from(digit - b'0') * weight).sum();
        format!("{start}{}", (10 - sum % 10) % 10)
    }));
}

#[test]
fn image_names_and_sizes_are_no_entities() {
    assert_no_alarm(r"[a-z]{1,8}(-[a-z]{1,5})?@[1-4](\.5)?x\.(png|jpg|webp|svg)");
    assert_no_alarm(
        (7..62, 7..62, 63..625)
            .prop_map(|(a, b, c): (i32, i32, i32)| format!("{} {} {}", a * 16, b * 16, c * 16)),
    );
}

#[test]
fn code_and_placeholders_are_no_secrets() {
    let rules = masking(&Entity::names());
    for line in [
        "api_key = os.environ[\"OPENAI_API_KEY\"]",
        "client(API_KEY=settings.openai_api_key, password=self.password)",
        "secret = base64.b64decode(value2)",
        "OPENAI_API_KEY=${OPENAI_API_KEY} DB_PASSWORD=$DB_PASSWORD GITHUB_TOKEN=<your-token>",
        "TLS_KEY=/etc/ssl/private/site2.pem SORT_KEY=created_at MAX_TOKEN=4096 PWD=/home/Ann",
        "password: string; cache_key = \"0a1b2c3d4e5f60718293a4b5c6d7e8f9\"",
        "{\"NextToken\": \"0a1b2c3d4e5f60718293a4b5c6d7e8f9\", \"key\": \"photos/2026/summer1.raw\"}",
        "Authorization: Bearer YOUR_ACCESS_TOKEN_HERE",
        "http://localhost:8080/a redis://:${PASSWORD}@cache",
        "logo@2x.png 128 256 1024, order 7f3ab1c2-4012-8888-8888-1881abcdef01",
    ] {
        assert_eq!(masked(&rules, line), line);
        assert_eq!(masked_in_stream(&rules, &format!("{line}{:80}", "")).trim_end(), line);
    }
}

#[test]
fn usual_secrets_are_masked_in_text_in_json_and_in_streams() {
    let header = URL_SAFE_NO_PAD.encode(json!({"kid": "k".repeat(90), "alg": "RS256"}).to_string());
    let (jwt, azure) = (
        format!("{header}.eyJzdWIiOiJhIn0.c2ln"),
        format!("{0}JQQJ99{1}", "a1".repeat(26), "B".repeat(26)),
    );
    let (storage, long) = ("Ab1/".repeat(21) + "Ab==", "p4".repeat(60));
    let pgp = ["BEGIN", "END"]
        .map(|end| format!("-----{end} PGP PRIVATE KEY BLOCK-----"))
        .join(" bm8ga2V5 ");
    let rules = masking(&["SECRET"]);
    for (form, secret) in [
        ("AWS_SECRET_ACCESS_KEY=#\nREGION=eu", "/B3dE6gH9jK2mN5pQ8sT1vW4yZ7bC0eF3hI6kL+n"),
        ("aws_secret_access_key = #", "aB3dE6gH9jK2mN5pQ8sT1vW4yZ7bC0eF3hI6kL9n"),
        ("{\"SecretAccessKey\": \"#\"}", "aB3dE6gH9jK2mN5pQ8sT1vW4yZ7bC0eF3hI6kL9n"),
        ("export AZURE_OPENAI_API_KEY='#'", "0a1b2c3d4e5f60718293a4b5c6d7e8f9"),
        ("api-key: #", "0a1b2c3d4e5f60718293a4b5c6d7e8f9"),
        ("AccountName=a;AccountKey=#;EndpointSuffix=b", &storage),
        ("use # here", &azure),
        ("MAPS_KEY=#", "abcd1234"),
        ("DB_PASSWORD=#", "hunter&two"),
        ("DB_PASSWORD=\"#\"", "correct horse battery"),
        ("postgres://app:#@db:5432/shop", "s3cr@t"),
        ("https://ci:#@git/repo", &long),
        ("Authorization: Bearer #", "0a1b2c3d4e5f60718293"),
        ("the token #.", &jwt),
        ("# and more", &pgp),
    ] {
        let filled = |value: &str| format!("{:80}{}{:80}", "", form.replace('#', value), "");
        let (plain, expected) = (filled(secret), filled(&"*".repeat(secret.len())));
        assert_eq!(masked(&rules, &plain), expected);
        assert_eq!(masked_in_stream(&rules, &plain), expected);
        assert_eq!(masked(&rules, &json!([plain]).to_string()), json!([expected]).to_string());
    }
}

#[test]
fn entities_next_to_their_look_alikes_are_still_found() {
    let rules = masking(&Entity::names());
    for (form, entity) in [
        ("#", "4242\u{202f}4242\u{202f}4242\u{202f}4242"),
        ("#", "4242\u{2009}4242\u{2009}4242\u{2009}4242"),
        ("[\"#\"]", r"4242\u202f4242\u202f4242\u202f4242"),
        ("card#", "4242424242424242"),
        ("7f3ab1c2-4012-8888-8888-1881abcdef01 #", "4222222222222"),
        ("#", "de89370400440532013000"),
        ("#", "GB82 WEST 1234 5698 7654 32"),
        ("#", "212 555 0123"),
        ("#", "123-456-7890"),
        ("#", "ann@example.com.pdf"),
    ] {
        let stars = "*".repeat(entity.chars().count());
        assert_eq!(masked(&rules, &form.replace('#', entity)), form.replace('#', &stars));
    }
}
