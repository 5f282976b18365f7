//! The 19 functions of the module `http_handler`: how values get from and to a guest's memory.

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Uri, Version};
use wasmtime::{Linker, Result, ensure, format_err};

use crate::exchange::{Exchange, Kind, Phase, Side};
use crate::log;
use crate::memory::{Memory, size};
use crate::message::{Edit, parse_method, parse_target};
use crate::state::State;

const MODULE: &str = "http_handler";

type Caller<'a> = wasmtime::Caller<'a, State>;

/// A place in the guest's memory.
#[derive(Clone, Copy)]
struct Span {
    at: u32,
    length: usize,
}

pub(crate) fn link(linker: &mut Linker<State>) -> Result<()> {
    linker
        .func_wrap(MODULE, "enable_features", enable_features)?
        .func_wrap(MODULE, "get_config", get_config)?
        .func_wrap(MODULE, "log", write_log)?
        .func_wrap(MODULE, "log_enabled", |level: i32| u32::from(log::is_enabled(level)))?
        .func_wrap(MODULE, "get_method", get_method)?
        .func_wrap(MODULE, "set_method", set_method)?
        .func_wrap(MODULE, "get_uri", get_uri)?
        .func_wrap(MODULE, "set_uri", set_uri)?
        .func_wrap(MODULE, "get_protocol_version", get_protocol_version)?
        .func_wrap(MODULE, "get_source_addr", get_source_addr)?
        .func_wrap(MODULE, "get_status_code", get_status_code)?
        .func_wrap(MODULE, "set_status_code", set_status_code)?
        .func_wrap(MODULE, "write_body", write_body)?;
    // These may wait for a body, or for the trailers behind it.
    linker.func_wrap_async(MODULE, "read_body", |caller, (kind, at, limit)| {
        Box::new(read_body(caller, kind, Span::new(at, limit)))
    })?;
    linker.func_wrap_async(MODULE, "get_header_names", |caller, (kind, at, limit)| {
        Box::new(get_header_names(caller, kind, Span::new(at, limit)))
    })?;
    linker.func_wrap_async(
        MODULE,
        "get_header_values",
        |caller, (kind, name, length, at, limit)| {
            Box::new(get_header_values(caller, kind, Span::new(name, length), Span::new(at, limit)))
        },
    )?;
    for (function, edit) in [("set_header_value", Edit::Set), ("add_header_value", Edit::Add)] {
        linker.func_wrap_async(
            MODULE,
            function,
            move |caller, (kind, name, length, at, bytes)| {
                Box::new(edit_header(
                    caller,
                    kind,
                    edit,
                    Span::new(name, length),
                    Span::new(at, bytes),
                ))
            },
        )?;
    }
    linker.func_wrap_async(MODULE, "remove_header", |caller, (kind, name, length)| {
        Box::new(edit_header(caller, kind, Edit::Remove, Span::new(name, length), Span::new(0, 0)))
    })?;
    Ok(())
}

fn enable_features(mut caller: Caller<'_>, features: u32) -> u32 {
    caller.data_mut().exchange.enable_features(features)
}

fn get_config(mut caller: Caller<'_>, at: u32, limit: u32) -> Result<u32> {
    let (mut memory, state) = State::of(&mut caller)?;
    Ok(Span::new(at, limit).write(&mut memory, &state.host.settings.config))
}

fn write_log(mut caller: Caller<'_>, level: i32, at: u32, length: u32) -> Result<()> {
    let (memory, state) = State::of(&mut caller)?;
    state.host.log(level, Span::new(at, length).read(&memory, "message")?);
    Ok(())
}

fn get_method(mut caller: Caller<'_>, at: u32, limit: u32) -> Result<u32> {
    let (mut memory, exchange) = in_request(&mut caller)?;
    Ok(Span::new(at, limit).write(&mut memory, exchange.method.as_str().as_bytes()))
}

fn set_method(mut caller: Caller<'_>, at: u32, length: u32) -> Result<()> {
    let (memory, exchange) = in_request(&mut caller)?;
    exchange.check_change(Side::Request, "set", "method")?;
    exchange.method = parse_method(Span::new(at, length).read(&memory, "method")?)?;
    Ok(())
}

fn get_uri(mut caller: Caller<'_>, at: u32, limit: u32) -> Result<u32> {
    let (mut memory, exchange) = in_request(&mut caller)?;
    let uri = exchange.uri.as_ref().and_then(Uri::path_and_query).map_or("/", PathAndQuery::as_str);
    Ok(Span::new(at, limit).write(&mut memory, uri.as_bytes()))
}

fn set_uri(mut caller: Caller<'_>, at: u32, length: u32) -> Result<()> {
    let (memory, exchange) = in_request(&mut caller)?;
    exchange.check_change(Side::Request, "set", "uri")?;
    exchange.uri = Some(parse_target(Span::new(at, length).read(&memory, "uri")?)?);
    Ok(())
}

fn get_protocol_version(mut caller: Caller<'_>, at: u32, limit: u32) -> Result<u32> {
    let (mut memory, exchange) = in_request(&mut caller)?;
    let version = match exchange.version {
        Version::HTTP_10 => b"HTTP/1.0",
        Version::HTTP_2 => b"HTTP/2.0",
        Version::HTTP_3 => b"HTTP/3.0",
        _ => b"HTTP/1.1",
    };
    Ok(Span::new(at, limit).write(&mut memory, version))
}

fn get_source_addr(mut caller: Caller<'_>, at: u32, limit: u32) -> Result<u32> {
    let (mut memory, exchange) = in_request(&mut caller)?;
    Ok(Span::new(at, limit).write(&mut memory, exchange.source.to_string().as_bytes()))
}

fn get_status_code(mut caller: Caller<'_>) -> Result<u32> {
    let (_, exchange) = in_request(&mut caller)?;
    Ok(exchange.status.unwrap_or_default().as_u16().into())
}

fn set_status_code(mut caller: Caller<'_>, code: u32) -> Result<()> {
    let (_, exchange) = in_request(&mut caller)?;
    exchange.set_status(code)
}

async fn get_header_names(mut caller: Caller<'_>, kind: u32, buffer: Span) -> Result<u64> {
    let (mut memory, exchange) = in_request(&mut caller)?;
    let kind = Kind::of(kind)?;
    let message = exchange.receive(kind).await?;
    let names = message.fields(kind.section).into_iter().flat_map(HeaderMap::keys);
    let mut names: Vec<_> = names.map(|name| name.as_str().as_bytes()).collect();
    names.sort_unstable();
    buffer.write_list(&mut memory, || names.iter().copied())
}

async fn get_header_values(
    mut caller: Caller<'_>,
    kind: u32,
    name: Span,
    buffer: Span,
) -> Result<u64> {
    let (mut memory, exchange) = in_request(&mut caller)?;
    let kind = Kind::of(kind)?;
    let message = exchange.receive(kind).await?;
    let name = str::from_utf8(name.read_name(&memory)?);
    let (Ok(name), Some(fields)) = (name, message.fields(kind.section)) else { return Ok(0) };
    let values = fields.get_all(name);
    buffer.write_list(&mut memory, || values.iter().map(HeaderValue::as_bytes))
}

async fn edit_header(
    mut caller: Caller<'_>,
    kind: u32,
    edit: Edit,
    name: Span,
    value: Span,
) -> Result<()> {
    let (memory, exchange) = in_request(&mut caller)?;
    let (name, value) = (name.read_name(&memory)?, value.read(&memory, "value")?);
    exchange.edit(Kind::of(kind)?, edit, name, value).await
}

async fn read_body(mut caller: Caller<'_>, kind: u32, buffer: Span) -> Result<u64> {
    let (mut memory, exchange) = in_request(&mut caller)?;
    let side = Side::of_body(kind)?;
    ensure!(buffer.length > 0, "buf_limit==0 reading body");
    buffer.read(&memory, "body")?;
    let piece = exchange.read_body(side, buffer.length).await?;
    Ok(pack(piece.is_last.into(), buffer.write(&mut memory, &piece.data)))
}

fn write_body(mut caller: Caller<'_>, kind: u32, at: u32, length: u32) -> Result<()> {
    let (memory, exchange) = in_request(&mut caller)?;
    exchange.write_body(Side::of_body(kind)?, Span::new(at, length).read(&memory, "body")?)
}

fn in_request<'a>(caller: &'a mut Caller<'_>) -> Result<(Memory<'a>, &'a mut Exchange)> {
    let (memory, state) = State::of(caller)?;
    ensure!(state.exchange.phase != Phase::Start, "there is no request during a start function");
    Ok((memory, &mut state.exchange))
}

fn pack(high: u32, low: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

impl Span {
    /// Guests pass any pointer with an empty value.
    fn new(at: u32, length: u32) -> Self {
        Self { at: if length == 0 { 0 } else { at }, length: length as usize }
    }

    fn read<'a>(self, memory: &'a Memory<'_>, what: &str) -> Result<&'a [u8]> {
        memory.get(self.at, self.length).ok_or_else(|| format_err!("out of memory reading {what}"))
    }

    fn read_name<'a>(self, memory: &'a Memory<'_>) -> Result<&'a [u8]> {
        ensure!(self.length > 0, "HTTP header name cannot be empty");
        self.read(memory, "name")
    }

    /// Writes `value` if all of it fits, and returns its length in any case.
    fn write(self, memory: &mut Memory<'_>, value: &[u8]) -> u32 {
        if value.len() <= self.length {
            memory.put(self.at, value);
        }
        size(value.len())
    }

    /// Writes each item with a NUL behind it if all of them fit, and returns count and length in any case.
    fn write_list<'a, I>(self, memory: &mut Memory<'_>, items: impl Fn() -> I) -> Result<u64>
    where
        I: Iterator<Item = &'a [u8]>,
    {
        use std::io::Write as _;

        let length = items().map(|item| item.len() + 1).sum();
        if (1..=self.length).contains(&length) {
            let place = memory.get_mut(self.at, length);
            let mut place = place.ok_or_else(|| format_err!("out of memory writing a list"))?;
            for item in items() {
                place.write_all(item)?;
                place.write_all(&[0])?;
            }
        }
        Ok(pack(size(items().count()), size(length)))
    }
}
