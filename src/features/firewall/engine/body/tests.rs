//! What the parsers make of bodies.

use super::*;

fn parse(processor: Processor, body: impl AsRef<[u8]>) -> Result<String, Fault> {
    let mut input = Input::empty();
    input.add(
        Variable::RequestHeaders,
        "content-type".into(),
        "multipart/form-data; boundary=b".into(),
    );
    processor.parse(
        body.as_ref(),
        &mut Sink::new(
            &mut input,
            Bounds { values: 10, xml_values: 20, depth: 3, no_files_bytes: 200 },
        ),
    )?;
    let fields = [Variable::Args, Variable::Xml, Variable::Files, Variable::MultipartStrictError]
        .into_iter()
        .flat_map(|variable| input.fields(variable));
    let pairs: Vec<_> =
        fields.map(|field| [field.name.bytes(), field.value.bytes()].join(&b'=')).collect();
    Ok(String::from_utf8(pairs.join(&b' ')).unwrap())
}

fn part(parameters: &str, content: &str) -> String {
    format!("--b\r\nContent-Disposition: form-data; {parameters}\r\n\r\n{content}\r\n--b--\r\n")
}

#[test]
fn json_keeps_duplicates_and_empty_containers() {
    let body = r#"{"a":"\u0041\ud83d\ude00", "a":[1,{"b":null}], "c":{}}"#;
    assert_eq!(parse(Processor::Json, body).unwrap(), "json.a=A😀 json.a.0=1 json.a.1.b= json.c=");
    for bad in ["{}{}", "[1,]", "{a:1}", "[1 2]", r#"["\x"]"#, "[1}"] {
        assert!(matches!(parse(Processor::Json, bad), Err(Fault::Malformed(_))), "{bad}");
    }
}

#[test]
fn xml_text_is_joined_as_an_application_sees_it() {
    let body = r#"<a b="&lt;">x<!-- -->y&#65;<![CDATA[<]]><c/>z</a>"#;
    assert_eq!(parse(Processor::Xml, body).unwrap(), "//@*=< /*=xyA< /*=z");
    for bad in ["<a></b>", "<a>&e;</a>", r#"<?xml version="1.0" encoding="UTF-7"?><a/>"#] {
        assert!(matches!(parse(Processor::Xml, bad), Err(Fault::Malformed(_))), "{bad}");
    }
}

#[test]
fn xml_in_utf16_is_decoded_unless_it_declares_otherwise() {
    let text =
        |encoding: &str| format!(r#"<?xml version="1.0" encoding="{encoding}"?><a>é&lt;</a>"#);
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        let encoded = |text: String| text.encode_utf16().flat_map(order).collect::<Vec<_>>();
        for mark in ["", "\u{feff}"] {
            let body = encoded(format!("{mark}{}", text("UTF-16")));
            assert_eq!(parse(Processor::Xml, body).unwrap(), "/*=é<");
        }
        assert!(matches!(parse(Processor::Xml, encoded(text("UTF-8"))), Err(Fault::Malformed(_))));
        let entity = encoded(r#"<!DOCTYPE a [<!ENTITY e "x">]><a/>"#.into());
        assert!(matches!(parse(Processor::Xml, entity), Err(Fault::Bound(_))));
    }
    assert!(matches!(parse(Processor::Xml, text("UTF-16")), Err(Fault::Malformed(_))));
}

#[test]
fn xml_with_pairs_of_bytes_is_inspected_in_both_readings() {
    for encoding in ["Shift_JIS", "GB2312"] {
        let start = format!(r#"<?xml version="1.0" encoding="{encoding}"?><a>"#);
        let parse = |text: &[u8]| parse(Processor::Xml, [start.as_bytes(), text, b"</a>"].concat());
        assert_eq!(parse(b"\x83|a").unwrap(), "/*=\u{fffd}|a /*=\u{fffd}a");
        // The first `]` is half of a character, so what looks like a comment is text.
        assert!(parse(b"<![CDATA[\x83]]><!--hidden]]><!-- -->").unwrap().contains("hidden"));
    }
}

#[test]
fn only_a_plainly_named_file_goes_uninspected() {
    let parse = |parameters, content| parse(Processor::Multipart, part(parameters, content));
    assert_eq!(parse(r#"name="a"; filename="f;g""#, "x").unwrap(), "a=f;g =0");
    assert_eq!(parse(r#"name="a"; filename="""#, "x").unwrap(), "a=x =0");
    assert_eq!(parse("name=a; filename*=utf-8''%66", "x").unwrap(), "a=x a=f =0");
    assert_eq!(parse("name=a", "x\r\n--b--\r\nmore").unwrap(), "a=x =1");
    for bad in ["name=a; name=b", "name='a; filename=f'", "filename=f", "name=a; filename =f"] {
        assert!(parse(bad, "x").is_err(), "{bad}");
    }
}

#[test]
fn bounds_are_faults() {
    for (processor, body) in [
        (Processor::Form, "a&".repeat(11)),
        (Processor::Json, "[".repeat(5)),
        (Processor::Json, format!(r#"{{"{}":[1,2,3]}}"#, "k".repeat(400_000))),
        (Processor::Xml, "<a>".repeat(4)),
        (Processor::Xml, "<a>1</a>".repeat(21)),
        (Processor::Xml, r#"<!DOCTYPE a [<!ENTITY e "x">]><a/>"#.into()),
    ] {
        assert!(matches!(parse(processor, &body), Err(Fault::Bound(_))), "{body:.30}");
    }
    assert_eq!(parse(Processor::Multipart, part("name=a", &"x".repeat(200))), Err(Fault::TooLong));
}
