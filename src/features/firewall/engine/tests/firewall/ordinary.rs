//! What people ordinarily send passes at level 1.

use crate::{
    exchange::{Exchange, FORM, JSON, encode, get, post, query, upload},
    stock,
};

/// A name, a product and a message in each of twelve languages.
const PEOPLE: [[&str; 3]; 12] = [
    [
        "Mary O'Neill",
        "walking boots",
        "Hello, I'd like to change my order (size 39). Is that possible?",
    ],
    [
        "Jürgen Groß",
        "Bücherregal weiß",
        "Die Lieferung kam pünktlich, aber zwei Schrauben fehlen. Grüße!",
    ],
    [
        "Hélène d'Arcy",
        "théière en fonte",
        "J'ai reçu l'article aujourd'hui : c'est très joli, merci à vous !",
    ],
    ["Íñigo Muñoz", "sartén pequeña", "¿Cuándo llegará mi pedido? Pagué 24,90 € el miércoles."],
    ["João Conceição", "calções de verão", "Não encontrei a fatura; podem enviá-la amanhã?"],
    ["Łucja Żak", "żółty płaszcz", "Dzień dobry, proszę o zmianę adresu na ul. Długa 5/12."],
    ["Ayşe Çağlar", "çay bardağı", "Siparişim İzmir'e ne zaman ulaşır? Teşekkürler."],
    [
        "Ольга Смирнова",
        "зимнее пальто",
        "Здравствуйте! Можно ли обменять товар «Комфорт» на другой размер?",
    ],
    ["ليلى حسن", "حقيبة جلدية", "مرحبًا، متى يصل طلبي؟ شكرًا لكم."],
    ["अनीता शर्मा", "सूती कुर्ता", "नमस्ते, मेरा सामान कब तक पहुँचेगा? धन्यवाद।"],
    ["王小明", "无线耳机", "你好，请问我的订单（两件）什么时候发货？谢谢！"],
    ["山田 花子", "折りたたみ傘", "こんにちは。配達を「午前中」に変更できますか？😊"],
];

fn exchanges(name: &str, product: &str, message: &str) -> Vec<Exchange> {
    let [in_name, in_product, in_message] = [name, product, message].map(encode);
    let slug = in_product.replace('+', "-");
    let json =
        format!(r#"{{"name":"{name}","note":"{message}","items":[{{"id":7,"gift":true}}]}}"#);
    let streamed = |version| {
        let mut exchange = post(JSON, &json).without("content-length");
        exchange.head.version = version;
        exchange.head.uri = "https://shop.example/api/orders".parse().unwrap();
        exchange
    };
    let graphql = |query, text| {
        post(JSON, &format!(r#"{{"query":"{query}","variables":{{"input":"{text}"}}}}"#))
    };
    vec![
        get(&format!("/products/{slug}"))
            .answered(&format!("<!doctype html><h1>{product}</h1><p>{message}</p>")),
        get(&format!("/images/{slug}.webp?v=3")).with("range", "bytes=0-1023"),
        get(&format!("/list?filter%5Bname%5D={in_product}&sort=-price&page=2")),
        get("/account").with("cookie", &format!("name={in_name}; consent=yes")),
        get("/cart").with("referer", &format!("https://search.example/?q={in_product}")),
        get(&format!("/api/wishes/{slug}")).method("DELETE"),
        query(message),
        post(FORM, &format!("user={in_name}&password=Blue%21Horse%2342&next=%2Faccount")),
        post(FORM, &format!("email=a%40mail.example&message={in_message}%0D%0A%0D%0A{in_name}")),
        upload("caption", message, &format!("{product}.png")),
        post(JSON, &json),
        post("application/json; charset=UTF-8", &json).method("PUT"),
        post(JSON, &format!(r#"[{{"op":"add","path":"/name","value":"{name}"}}]"#)).method("PATCH"),
        streamed(http::Version::HTTP_2),
        streamed(http::Version::HTTP_3),
        graphql(
            "query Search($input: String!) { products(matching: $input, first: 10) { title price } }",
            product,
        ),
        graphql(
            "mutation Review($input: String!) { addReview(text: $input) { createdAt } }",
            message,
        ),
        post(
            "application/xml",
            &format!(r#"<?xml version="1.0"?><note by="{name}">{message}</note>"#),
        ),
    ]
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn ordinary_requests_in_twelve_languages_pass() {
    let rules = stock(|_| {});
    let all: Vec<_> = PEOPLE
        .iter()
        .flat_map(|[name, product, message]| exchanges(name, product, message))
        .collect();
    assert!(all.len() >= 200);
    let reports = all.iter().map(|exchange| exchange.report(&rules));
    assert_eq!(reports.filter(|report| *report != Default::default()).collect::<Vec<_>>(), []);
}
