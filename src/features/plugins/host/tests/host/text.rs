//! Guests from WebAssembly text. The black-box tests of the program use this file too.

/// Where the texts of [`expand`] lie in the guest's memory.
const TEXTS_AT: usize = 0xC000;

/// A module with all imports (`$get_uri`, `$fd_read`, …), one page of memory, and `body`.
pub(crate) fn guest(body: &str) -> Vec<u8> {
    let imports = include_str!("imports.wat");
    wat::parse_str(format!("(module {imports} {body}\n(memory (export \"memory\") 1))")).unwrap()
}

/// Writes out two short forms in the body of a module: `'text'` pushes address and length of that text, and `#7` pushes
/// that number.
pub(crate) fn expand(body: &str) -> String {
    let (mut code, mut texts) = (String::new(), Vec::new());
    for (index, piece) in body.split('\'').enumerate() {
        if index % 2 == 0 {
            code.push_str(piece);
        } else {
            code.push_str(&format!("#{} #{}", TEXTS_AT + texts.len(), piece.len()));
            texts.extend(piece.bytes());
        }
    }
    let mut pieces = code.split('#');
    let mut out = pieces.next().unwrap().to_owned();
    for piece in pieces {
        let end = piece.find(|c: char| !c.is_ascii_digit() && c != '-').unwrap_or(piece.len());
        let (number, rest) = piece.split_at(end);
        out.push_str(&format!("(i32.const {number}){rest}"));
    }
    let texts: String = texts.iter().map(|byte| format!("\\{byte:02x}")).collect();
    format!("{out}\n(data (i32.const {TEXTS_AT}) \"{texts}\")")
}
