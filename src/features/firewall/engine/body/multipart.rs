//! `multipart/form-data` (RFC 7578). The content of files is not inspected, so whatever servers might split or name
//! in another way than this parser sets `MULTIPART_STRICT_ERROR`.

use memchr::memmem;

use super::{Fault, Sink, cut};
use crate::{seclang::variable::Variable, transform::percent_decode};

const PARAMETERS_MAX: usize = 16;
const BAD_HEADER: Fault = Fault::Malformed("a header of the multipart body is not well formed");

pub(super) fn parse(body: &[u8], sink: &mut Sink<'_>) -> Result<(), Fault> {
    let content_type =
        sink.input.get(Variable::RequestHeaders, b"content-type").to_ascii_lowercase();
    let parameters = Parameters::parse(sink.input.get(Variable::RequestHeaders, b"content-type"))?;
    let boundary = parameters.get(b"boundary").filter(|boundary| !boundary.is_empty());
    let boundary = boundary.ok_or(Fault::Malformed("its Content-Type names no boundary"))?;
    // Some servers take the first `boundary` anywhere in the header, or end it at a comma.
    let mentions = |text: &[u8]| memmem::find_iter(text, b"boundary").count();
    let is_ambiguous = mentions(&content_type) > 1 + mentions(&boundary.to_ascii_lowercase())
        || boundary.contains(&b',')
        || content_type.contains(&b'\\');
    let mut parts = Parts { room: sink.bounds.no_files_bytes, sink, file_bytes: 0, is_ambiguous };
    let read = parts.read(body, &[b"--", boundary].concat());
    parts.sink.input.set(Variable::FilesCombinedSize, parts.file_bytes.to_string());
    parts.sink.input.set_flag(Variable::MultipartStrictError, parts.is_ambiguous);
    read
}

struct Parts<'a, 'b> {
    sink: &'a mut Sink<'b>,
    /// Bytes that headers and fields may still take.
    room: usize,
    file_bytes: usize,
    is_ambiguous: bool,
}

impl Parts<'_, '_> {
    fn read(&mut self, body: &[u8], delimiter: &[u8]) -> Result<(), Fault> {
        let (preamble, mut rest) = split(body, delimiter).ok_or(Fault::Unfinished)?;
        self.is_ambiguous |= !preamble.trim_ascii().is_empty();
        loop {
            if let Some(epilogue) = rest.strip_prefix(b"--") {
                self.is_ambiguous |= !epilogue.trim_ascii().is_empty();
                return Ok(());
            }
            let part = match rest {
                [b'\r', b'\n', part @ ..] => part,
                [] | [_] => return Err(Fault::Unfinished),
                _ => return Err(Fault::Malformed("a boundary is not followed by CR LF")),
            };
            let Some((part, after)) = split(part, delimiter) else {
                let (head, content) = split(part, b"\r\n\r\n").ok_or(Fault::Unfinished)?;
                return self.part(head, content).and(Err(Fault::Unfinished));
            };
            self.is_ambiguous |= !part.ends_with(b"\r\n");
            let (head, content) = split(part, b"\r\n\r\n").ok_or(BAD_HEADER)?;
            self.part(head, content.strip_suffix(b"\r\n").unwrap_or(content))?;
            rest = after;
        }
    }

    fn part(&mut self, head: &[u8], content: &[u8]) -> Result<(), Fault> {
        self.room = self.room.checked_sub(head.len()).ok_or(Fault::TooLong)?;
        let lines = || {
            head.split(|&byte| byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line))
        };
        let mut dispositions = lines()
            .map(|line| cut(line, b':'))
            .filter(|(name, _)| name.trim_ascii().eq_ignore_ascii_case(b"content-disposition"));
        let parameters = Parameters::parse(dispositions.next().ok_or(BAD_HEADER)?.1)?;
        let name = parameters.get(b"name").ok_or(Fault::Malformed("a part has no name"))?;
        self.is_ambiguous |= dispositions.next().is_some()
            || parameters.0.iter().any(|(key, _)| key.contains(&b'*') && key != b"filename*");
        for line in lines() {
            self.is_ambiguous |= !line.contains(&b':')
                || line.contains(&b'\r')
                || line.contains(&0)
                || matches!(line, [b' ' | b'\t', ..]);
            self.sink.add(Variable::MultipartPartHeaders, name, line)?;
        }
        self.sink.input.add(Variable::MultipartName, name.to_vec(), name.to_vec());
        if let Some(extended) = parameters.get(b"filename*") {
            self.sink.add(
                Variable::Files,
                name,
                percent_decode(cut(cut(extended, b'\'').1, b'\'').1),
            )?;
        }
        // Without a plain file name, some servers take the content as a field.
        if let Some(file) = parameters.get(b"filename").filter(|file| !file.is_empty()) {
            self.file_bytes += content.len();
            self.sink.add(Variable::Files, name, file)?;
            self.sink.input.add(
                Variable::FilesSizes,
                name.to_vec(),
                content.len().to_string().into(),
            );
        } else {
            self.sink.add(Variable::ArgsPost, name, content.get(..self.room).unwrap_or(content))?;
            self.room = self.room.checked_sub(content.len()).ok_or(Fault::TooLong)?;
        }
        Ok(())
    }
}

fn split<'a>(text: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (before, rest) = text.split_at(memmem::find(text, separator)?);
    Some((before, rest.get(separator.len()..)?))
}

/// Those of a header, with names in lower case. None is there twice.
struct Parameters(Vec<(Vec<u8>, Vec<u8>)>);

impl Parameters {
    fn parse(header: &[u8]) -> Result<Self, Fault> {
        let mut parameters = Self(Vec::new());
        let (kind, mut rest) = cut(header, b';');
        let is_token = |text: &[u8]| {
            text.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_*/".contains(byte))
        };
        while !rest.trim_ascii().is_empty() {
            let (name, after) = cut(rest, b'=');
            let name = name.trim_ascii_start().to_ascii_lowercase();
            let value;
            (value, rest) = if let [b'"', after @ ..] = after.trim_ascii_start() {
                quoted(after).ok_or(BAD_HEADER)?
            } else {
                let (token, rest) = cut(after, b';');
                // Servers disagree on whether these quote what follows.
                if token.contains(&b'"') || token.contains(&b'\'') && name != b"filename*" {
                    return Err(BAD_HEADER);
                }
                (token.trim_ascii().to_vec(), rest)
            };
            if !is_token(&name)
                || parameters.get(&name).is_some()
                || parameters.0.len() == PARAMETERS_MAX
            {
                return Err(BAD_HEADER);
            }
            parameters.0.push((name, value));
        }
        if is_token(kind.trim_ascii()) { Ok(parameters) } else { Err(BAD_HEADER) }
    }

    fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.0.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_slice())
    }
}

/// A value from behind its opening quote, and the parameters that follow it.
fn quoted(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut value = Vec::new();
    loop {
        match rest {
            [] => return None,
            [b'"', after @ ..] => {
                let (between, others) = cut(after, b';');
                return between.trim_ascii().is_empty().then_some((value, others));
            }
            [b'\\', byte @ (b'"' | b'\\'), after @ ..] | [byte, after @ ..] => {
                value.push(*byte);
                rest = after;
            }
        }
    }
}
