//! What each transformation makes of an example.

use super::*;

#[test]
fn transformations_do_what_their_names_say() {
    for (names, value, expected) in [
        ("base64Decode", "aGk=aGk=", "hi"),
        ("base64DecodeExt", "a.G k", "hi"),
        ("base64Encode", "hi", "aGk="),
        ("cmdLine", "D^i\"R ,; /w (x", "dir/w(x"),
        ("compressWhitespace", "à \t\nb", "à b"),
        ("cssDecode", "\\6a a\\\n\\v\\000061", "java"),
        ("escapeSeqDecode", r"\x41\101\n\q", "AA\n\\q"),
        ("htmlEntityDecode", "&LT&#x41;&#0066&colon;&num=1", "<AB:&num=1"),
        ("jsDecode", r"\u0041\u{42}\x43\uff24\q", "ABCDq"),
        ("length", "é", "2"),
        ("lowercase", "AÉ", "aÉ"),
        ("md5 hexEncode", "", "d41d8cd98f00b204e9800998ecf8427e"),
        ("normalisePath", "/../a//b/./../c/", "/a/c/"),
        ("normalizePathWin", r"..\a\..\..\b", "../../b"),
        ("removeComments", "a/*b*/c<!--d-->e--f", "ace"),
        ("removeCommentsChar", "a/*b*/c--#", "abc"),
        ("removeNulls", "a\0b", "ab"),
        ("removeWhitespace", "à \u{a0}\nb", "àb"),
        ("replaceComments", "a/*b*/c*/d/*e", "a c*/d "),
        ("replaceNulls trim uppercase", "\0a\0b ", "A B"),
        ("sha1 hexEncode", "", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("sqlHexDecode", "0x4142 0xg", "AB 0xg"),
        ("trimLeft", " a ", "a "),
        ("trimRight", " a ", " a"),
        ("urlDecode", "%41+%u0041%4", "A %u0041%4"),
        ("utf8toUnicode", "aé", "a%u00e9"),
        ("utf8toUnicode urlDecodeUni", "＜мо😀%u0041", "<мо😀A"),
    ] {
        let steps = names.split(' ').map(|name| Transformation::named(name).unwrap());
        let result = steps.fold(value.as_bytes().to_vec(), |value, step| step.apply(&value));
        assert_eq!(String::from_utf8_lossy(&result), expected, "{names}");
    }
}
