//! The examples of RFC 7541, and property tests with arbitrary input.

use ::http::HeaderName;
use proptest::prelude::*;

use super::*;

type Read = Vec<(String, String)>;

fn text(name: &Name) -> String {
    match name {
        Name::Authority => ":authority".to_owned(),
        Name::Method => ":method".to_owned(),
        Name::Path => ":path".to_owned(),
        Name::Scheme => ":scheme".to_owned(),
        Name::Header(name) => name.to_string(),
        Name::UnknownPseudo | Name::Invalid => "?".to_owned(),
    }
}

fn read(decoder: &mut Decoder, block: &[u8]) -> Result<Read, Malformed> {
    let mut fields = Vec::new();
    decoder.decode(block, usize::MAX, |name, value| {
        let value = value.as_ref().map_or("?", |value| value.to_str().unwrap());
        fields.push((text(&name), value.to_owned()));
    })?;
    Ok(fields)
}

fn bytes(hex: &str) -> Vec<u8> {
    let digits: String = hex.split_whitespace().collect();
    let pairs = digits.as_bytes().chunks(2);
    pairs.map(|pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
}

fn pairs(fields: &[(&str, &str)]) -> Read {
    fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// RFC 7541, C.3 and C.4: the same three requests, as they are and in Huffman's code.
#[test]
fn requests_of_the_rfc() {
    let first = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "www.example.com"),
    ];
    let second = [&first[..], &[("cache-control", "no-cache")]].concat();
    let third = [
        (":method", "GET"),
        (":scheme", "https"),
        (":path", "/index.html"),
        (":authority", "www.example.com"),
        ("custom-key", "custom-value"),
    ];
    for blocks in [
        [
            "8286 8441 0f77 7777 2e65 7861 6d70 6c65 2e63 6f6d",
            "8286 84be 5808 6e6f 2d63 6163 6865",
            "8287 85bf 400a 6375 7374 6f6d 2d6b 6579 0c63 7573 746f 6d2d 7661 6c75 65",
        ],
        [
            "8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff",
            "8286 84be 5886 a8eb 1064 9cbf",
            "8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf",
        ],
    ] {
        let mut decoder = Decoder::new(4096);
        for (block, wanted) in blocks.iter().zip([&first[..], &second, &third]) {
            assert_eq!(read(&mut decoder, &bytes(block)).unwrap(), pairs(wanted));
        }
        assert_eq!((decoder.size, decoder.fields.len()), (164, 3));
    }
}

#[test]
fn what_is_no_block_is_refused() {
    for (why, block) in [
        ("index zero", &[0x80][..]),
        ("an index of nothing", &[0xbe]),
        ("a name of nothing", &[0x7e, 0]),
        ("a name and no value", &[0x41]),
        ("a value that is cut", &[0x41, 2, b'a']),
        ("an integer without end", &[0xff, 0xff, 0xff, 0xff, 0xff, 0]),
        ("a size larger than allowed", &[0x3f, 0xe2, 0x1f]),
        ("a size behind a field", &[0x82, 0x20]),
        ("padding of eight bits", &[0x41, 0x82, 0xff, 0xff]),
    ] {
        assert_eq!(read(&mut Decoder::new(4096), block), Err(Malformed), "{why}");
    }
    assert!(read(&mut Decoder::new(4096), &[0x3f, 0xe1, 0x1f, 0x82]).is_ok(), "4096");
}

#[test]
fn the_table_keeps_to_its_size_and_fields_to_theirs() {
    let mut decoder = Decoder::new(4096);
    // x: 3900 bytes.
    let mut large = vec![0x40, 1, b'x', 0x7f, 0xbd, 0x1d];
    large.extend([b'y'; 3900]);
    assert_eq!(read(&mut decoder, &large).unwrap()[0].1.len(), 3900);
    assert_eq!((decoder.size, decoder.fields.len()), (3933, 1));
    // Named again and again, it counts each time and costs nothing.
    let mut taken = 0;
    let whole = decoder.decode(&[0xbe; 15_000], 10_000, |_, _| taken += 1);
    assert_eq!((whole, taken), (Ok(false), 2));
    // It makes room for another, and all go with a table of nothing.
    let mut second = vec![0x40, 1, b'a', 0x7f, 0x81, 0x01];
    second.extend([b'b'; 256]);
    read(&mut decoder, &second).unwrap();
    assert_eq!((decoder.size, decoder.fields.len()), (289, 1));
    read(&mut decoder, &[0x20]).unwrap();
    assert_eq!((decoder.size, decoder.fields.len()), (0, 0));
    read(&mut decoder, &second).unwrap();
    assert_eq!(decoder.fields.len(), 0, "larger than the table");
}

#[test]
fn fields_that_no_header_can_be_are_told_from_others() {
    let mut decoder = Decoder::new(4096);
    let mut names = Vec::new();
    let block = b"\x40\x03X-Y\x01a\x00\x02:x\x01a\x00\x01x\x02a\n\xbe";
    decoder.decode(block, 1000, |name, value| names.push((name, value.is_some()))).unwrap();
    let x = Name::Header(HeaderName::from_static("x"));
    assert_eq!(
        names,
        [(Name::Invalid, true), (Name::UnknownPseudo, true), (x, false), (Name::Invalid, true)]
    );
}

proptest! {
    #[test]
    fn nothing_panics_and_nothing_outgrows_its_bounds(
        blocks in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..4),
        bytes_max in 0_usize..2000,
    ) {
        let mut decoder = Decoder::new(4096);
        for block in blocks {
            let mut size = 0;
            let read = decoder.decode(&block, bytes_max, |_, value| {
                size += value.map_or(0, |value| value.len()) + FIELD_BYTES;
            });
            prop_assert!(size <= bytes_max);
            prop_assert_eq!(decoder.size, decoder.fields.iter().map(Field::size).sum::<usize>());
            prop_assert!(decoder.size <= decoder.size_max && decoder.size_max <= 4096);
            if read.is_err() {
                break;
            }
        }
    }

    #[test]
    fn what_is_put_is_read(
        given in prop::collection::vec(("(date|vary|etag|x-[a-z]{0,300})", "[ -~]{0,300}"), 0..8),
    ) {
        let mut block = Vec::new();
        for (name, value) in &given {
            let name = HeaderName::try_from(name.as_str()).unwrap();
            put_field(&mut block, &name, value.as_bytes());
        }
        prop_assert_eq!(read(&mut Decoder::new(0), &block).unwrap(), given);
    }
}
