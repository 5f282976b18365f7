//! A browser's request and its response, taken through all phases as the middleware does.

use pontoon_waf::{Report, Rules};

pub(crate) const FORM: &str = "application/x-www-form-urlencoded";
pub(crate) const JSON: &str = "application/json";

pub(crate) struct Exchange {
    pub(crate) head: http::request::Parts,
    body: Vec<u8>,
    answer: String,
}

pub(crate) fn encode(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b"-._*".contains(&byte) => char::from(byte).into(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

pub(crate) fn get(target: &str) -> Exchange {
    let head = http::Request::get(target).body(()).expect("a valid target").into_parts().0;
    Exchange { head, body: Vec::new(), answer: String::new() }
        .with("host", "shop.example")
        .with(
            "user-agent",
            "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
        )
        .with("accept", "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8")
        .with("accept-language", "en-GB,en;q=0.5")
        .with("accept-encoding", "gzip, deflate, br, zstd")
        .with("referer", "https://shop.example/products/")
        .with("cookie", "sid=7f3a9c1e5b2d4086; theme=dark; _ga=GA1.1.1234567890.1700000000")
        .with("upgrade-insecure-requests", "1")
        .with("sec-fetch-dest", "document")
        .with("sec-fetch-mode", "navigate")
        .with("sec-fetch-site", "same-origin")
        .with("priority", "u=0, i")
}

pub(crate) fn query(value: &str) -> Exchange {
    get(&format!("/search?q={}", encode(value)))
}

pub(crate) fn post(content_type: &str, body: &str) -> Exchange {
    Exchange { body: body.into(), ..get("/submit") }
        .method("POST")
        .with("content-type", content_type)
        .with("content-length", &body.len().to_string())
}

/// A multipart form of one field and one file.
pub(crate) fn upload(name: &str, value: &str, file: &str) -> Exchange {
    let start = "------FormBoundary7\r\nContent-Disposition: form-data; name=";
    let body = format!(
        "{start}\"{name}\"\r\n\r\n{value}\r\n{start}\"file\"; filename=\"{file}\"\r\n\
        Content-Type: image/png\r\n\r\nPNG\0\x01<?\r\n------FormBoundary7--\r\n"
    );
    post("multipart/form-data; boundary=----FormBoundary7", &body)
}

impl Exchange {
    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.head.headers.insert(name, value.parse().expect("a valid value"));
        self
    }

    pub(crate) fn without(mut self, name: &str) -> Self {
        self.head.headers.remove(name);
        self
    }

    pub(crate) fn method(mut self, method: &str) -> Self {
        self.head.method = method.parse().expect("a valid method");
        self
    }

    pub(crate) fn answered(self, page: &str) -> Self {
        Self { answer: page.into(), ..self }
    }

    pub(crate) fn report(&self, rules: &Rules) -> Report {
        self.run(rules).1
    }

    /// What the client gets.
    pub(crate) fn status(&self, rules: &Rules) -> u16 {
        self.run(rules).0
    }

    fn run(&self, rules: &Rules) -> (u16, Report) {
        let mut transaction = rules.begin(&self.head, ([192, 0, 2, 7], 40_000).into(), "id");
        let by_head = transaction.request_head();
        let (body, rest) = transaction
            .request_body_limit()
            .map_or_default(|limit| self.body.split_at(limit.bytes.min(self.body.len())));
        let response = http::Response::builder().header("content-type", "text/html; charset=utf-8");
        let response = response.body(()).expect("a valid response").into_parts().0;
        let refusal = by_head
            .or_else(|| transaction.request_body(body, rest.is_empty()))
            .or_else(|| transaction.response_head(&response))
            .or_else(|| transaction.response_body(self.answer.as_bytes(), true));
        (refusal.map_or(200, |refusal| refusal.status), transaction.finish())
    }
}
