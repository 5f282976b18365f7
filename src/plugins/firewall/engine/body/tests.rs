//! What the parsers make of bodies.

use super::*;

fn parse(processor: Processor, body: &str) -> Result<String, Fault> {
    let mut input = Input::empty();
    input.add(
        Variable::RequestHeaders,
        "content-type".into(),
        "multipart/form-data; boundary=b".into(),
    );
    processor.parse(
        body.as_bytes(),
        &mut Sink::new(&mut input, Bounds { values: 10, depth: 3, no_files_bytes: 200 }),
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
fn only_a_plainly_named_file_goes_uninspected() {
    let parse = |parameters, content| parse(Processor::Multipart, &part(parameters, content));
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
        (Processor::Xml, r#"<!DOCTYPE a [<!ENTITY e "x">]><a/>"#.into()),
    ] {
        assert!(matches!(parse(processor, &body), Err(Fault::Bound(_))), "{body:.30}");
    }
    assert_eq!(parse(Processor::Multipart, &part("name=a", &"x".repeat(200))), Err(Fault::TooLong));
}
