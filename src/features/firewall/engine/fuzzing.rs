//! Properties of the parsers and transformations, for proptest and for fuzz targets. Each panics where it fails.

use crate::{
    Library, Mode, Options,
    body::{Bounds, Fault, Processor, Sink},
    injection,
    input::Input,
    printable::printable,
    seclang::variable::Variable,
    transform::{self, Transformation},
};

/// Any text compiles or is an error; what compiles runs, and refuses nothing where it is only to detect.
pub fn directives(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes).into_owned();
    let options = Options {
        directives: vec![text],
        mode: Some(Mode::Detect),
        response_check: true,
        ..Options::default()
    };
    let Ok(rules) = Library::empty().compile(&options) else { return };
    let request =
        http::Request::post("/a?a=1&b=%3Cb").header("cookie", "a=b").body(()).expect("it is valid");
    let mut transaction = rules.begin(&request.into_parts().0, ([192, 0, 2, 1], 1).into(), "id");
    assert_eq!(transaction.request_head(), None);
    assert_eq!(transaction.request_body(bytes, true), None);
    assert_eq!(transaction.response_head(&http::Response::new(()).into_parts().0), None);
    assert_eq!(transaction.response_body(bytes, true), None);
    for found in transaction.finish().matches {
        assert!(![found.message, found.variable, found.text].concat().contains(char::is_control));
    }
}

/// A transformation that is skipped would have changed nothing, none grows without bound, and decoding undoes encoding.
pub fn transformations(bytes: &[u8]) {
    let may_change = transform::may_change(bytes);
    for step in Transformation::all() {
        let result = step.apply(bytes);
        assert!(may_change & step.bit() != 0 || result == bytes, "{step:?} is skipped wrongly");
        assert!(result.len() <= 3 * bytes.len() + 20, "{step:?} grows too much");
    }
    let apply =
        |name: String, value: &[u8]| Transformation::named(&name).expect("it exists").apply(value);
    for encoding in ["base64", "hex", "url"] {
        assert_eq!(
            apply(format!("{encoding}Decode"), &apply(format!("{encoding}Encode"), bytes)),
            bytes
        );
    }
    assert!(!printable(bytes, 40).contains(char::is_control));
    std::hint::black_box([injection::is_sql(bytes), injection::is_xss(bytes)]);
}

/// Every parser keeps its bounds, and takes the beginning of a good body for good or unfinished.
pub fn bodies(bytes: &[u8]) {
    let bounds = Bounds { values: 50, xml_values: 50, depth: 8, no_files_bytes: 4096 };
    for processor in Processor::ALL {
        let parse = |body| {
            let mut input = Input::empty();
            input.add(
                Variable::RequestHeaders,
                "content-type".into(),
                "multipart/form-data; boundary=b".into(),
            );
            let outcome = processor.parse(body, &mut Sink::new(&mut input, bounds));
            let values = [Variable::Args, Variable::Xml, Variable::Files]
                .map(|variable| input.fields(variable).count());
            assert!(values.iter().sum::<usize>() <= bounds.values);
            outcome
        };
        if parse(bytes).is_ok() && bytes.is_ascii() {
            let half = parse(bytes.split_at(bytes.len() / 2).0);
            assert!(!matches!(half, Err(Fault::Malformed(_))), "{processor:?}: {half:?}");
        }
    }
}
