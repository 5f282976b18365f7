//! The variables that a request and its response fill.

use std::{net::SocketAddr, sync::LazyLock};

use crate::{
    seclang::variable::{Key, Target, Variable},
    text::Text,
    transform,
};

const NO_LIST: usize = Variable::COUNT;

/// By variable, the one or two lists that hold its fields. A table, because every target of every rule asks.
static LISTS: LazyLock<[[usize; 2]; Variable::COUNT]> = LazyLock::new(|| {
    Variable::ALL.map(|variable| {
        let stored = match variable.names_of().unwrap_or(variable) {
            Variable::Args => return [Variable::ArgsGet as usize, Variable::ArgsPost as usize],
            Variable::RequestUriRaw => Variable::RequestUri,
            Variable::MultipartFilename => Variable::Files,
            Variable::MultipartUnmatchedBoundary => Variable::MultipartStrictError,
            Variable::ReqbodyProcessorError => Variable::ReqbodyError,
            other => other,
        };
        [stored as usize, NO_LIST]
    })
});

pub(crate) struct Input {
    /// By variable. A single value is a field without a name.
    fields: [Vec<Field>; Variable::COUNT],
    /// A bit for the length of each request header's name: most headers that rules ask for are not there.
    header_lengths: u64,
}

pub(crate) struct Field {
    pub(crate) name: Text,
    pub(crate) value: Text,
    /// Whether it is secret though its name does not tell, as in XML.
    pub(crate) is_secret: bool,
}

impl Field {
    /// What `variable` shows of it.
    pub(crate) fn text(&self, variable: Variable) -> &Text {
        if variable.names_of().is_some() { &self.name } else { &self.value }
    }
}

/// The field that a value was made of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) variable: Variable,
    pub(crate) index: usize,
}

/// In lower case and without parameters. Lenient servers end it at a comma or space too.
pub(crate) fn media_type(content_type: &[u8]) -> Vec<u8> {
    content_type
        .trim_ascii()
        .split(|byte| b";, \t".contains(byte))
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase()
}

impl Input {
    pub(crate) fn empty() -> Self {
        Self { fields: [const { Vec::new() }; Variable::COUNT], header_lengths: 0 }
    }

    pub(crate) fn new(request: &http::request::Parts, client: SocketAddr, id: &str) -> Self {
        let mut input = Self::empty();
        let (uri, method, protocol) =
            (&request.uri, request.method.as_str(), format!("{:?}", request.version));
        let target = match (uri.path(), uri.query()) {
            ("", _) => uri.to_string(),
            (path, None) => path.to_owned(),
            (path, Some(query)) => [path, query].join("?"),
        };
        let path = transform::percent_decode(uri.path().as_bytes());
        input.add_headers(Variable::RequestHeaders, &request.headers);
        input.header_lengths =
            request.headers.keys().fold(0, |bits, name| bits | (1 << (name.as_str().len() % 64)));
        let host = input.get(Variable::RequestHeaders, b"host");
        let server = http::uri::Authority::try_from(host)
            .map_or_else(|_| host.to_vec(), |host| host.host().into());
        input.set(Variable::ServerName, server.to_ascii_lowercase());
        input.set(Variable::RequestLine, [method, &target, &protocol].join(" "));
        input.set(Variable::RequestMethod, method);
        input.set(Variable::RequestProtocol, protocol);
        input.set(Variable::RequestUri, target);
        input.set(Variable::QueryString, uri.query().unwrap_or_default());
        input.set(
            Variable::RequestBasename,
            path.rsplit(|byte| b"/\\".contains(byte)).next().unwrap_or_default(),
        );
        input.set(Variable::RequestFilename, path);
        input.set(Variable::RemoteAddr, client.ip().to_canonical().to_string());
        input.set(Variable::RemotePort, client.port().to_string());
        input.set(Variable::UniqueId, id);
        input
    }

    pub(crate) fn measure_arguments(&mut self) {
        let bytes: usize = self
            .fields(Variable::Args)
            .map(|field| field.name.bytes().len() + field.value.bytes().len())
            .sum();
        self.set(Variable::ArgsCombinedSize, bytes.to_string());
    }

    pub(crate) fn add_response(&mut self, response: &http::response::Parts) {
        self.add_headers(Variable::ResponseHeaders, &response.headers);
        self.set(Variable::ResponseStatus, response.status.as_str());
        self.set(Variable::ResponseProtocol, format!("{:?}", response.version));
        self.set(
            Variable::ResponseContentType,
            media_type(self.get(Variable::ResponseHeaders, b"content-type")),
        );
        self.set(
            Variable::ResponseContentLength,
            self.get(Variable::ResponseHeaders, b"content-length").to_vec(),
        );
    }

    fn add_headers(&mut self, variable: Variable, headers: &http::HeaderMap) {
        self.list(variable).reserve(headers.len());
        for (name, value) in headers {
            self.add(variable, name.as_str().into(), value.as_bytes().into()).is_secret =
                value.is_sensitive();
        }
    }

    fn list(&mut self, variable: Variable) -> &mut Vec<Field> {
        self.fields.get_mut(variable as usize).expect("there is a list for each variable")
    }

    pub(crate) fn add(&mut self, variable: Variable, name: Vec<u8>, value: Vec<u8>) -> &mut Field {
        let name = if variable == Variable::RequestHeaders || !variable.is_collection() {
            Text::ungated(name)
        } else {
            Text::new(name)
        };
        let is_read_often = variable.is_collection()
            || matches!(
                variable,
                Variable::RequestFilename
                    | Variable::RequestUri
                    | Variable::RequestBody
                    | Variable::ResponseBody
            );
        let value = if is_read_often { Text::new(value) } else { Text::ungated(value) };
        self.list(variable).push_mut(Field { name, value, is_secret: false })
    }

    pub(crate) fn set(&mut self, variable: Variable, value: impl Into<Vec<u8>>) {
        *self.list(variable) = Vec::with_capacity(1);
        self.add(variable, Vec::new(), value.into());
    }

    pub(crate) fn set_flag(&mut self, variable: Variable, is_set: bool) {
        self.set(variable, if is_set { "1" } else { "0" });
    }

    #[inline]
    fn lists(&self, variable: Variable) -> [&[Field]; 2] {
        let positions = LISTS.get(variable as usize).copied().unwrap_or([NO_LIST; 2]);
        positions.map(|at| self.fields.get(at).map_or(&[][..], Vec::as_slice))
    }

    #[inline]
    pub(crate) fn fields(&self, variable: Variable) -> impl Iterator<Item = &Field> {
        let [first, second] = self.lists(variable);
        first.iter().chain(second)
    }

    /// A quick way to know that a target has no member. It may miss that.
    #[inline]
    pub(crate) fn lacks(&self, target: &Target) -> bool {
        if target.variable == Variable::RequestHeaders
            && let Key::Name(name) = &target.key
        {
            return self.header_lengths & (1 << (name.len() % 64)) == 0;
        }
        matches!(self.lists(target.variable), [[], []]) && !target.variable.is_state()
    }

    pub(crate) fn field(&self, origin: Origin) -> Option<&Field> {
        self.fields(origin.variable).nth(origin.index)
    }

    pub(crate) fn name(&self, origin: Origin) -> &[u8] {
        self.field(origin).map_or(b"", |field| field.name.bytes())
    }

    /// The first member with this name, or the first of all for an empty name.
    pub(crate) fn locate(&self, variable: Variable, name: &[u8]) -> Option<Origin> {
        let index = self
            .fields(variable)
            .position(|field| name.is_empty() || field.name.bytes().eq_ignore_ascii_case(name))?;
        Some(Origin { variable, index })
    }

    /// Empty where there is no such member.
    pub(crate) fn get(&self, variable: Variable, name: &[u8]) -> &[u8] {
        self.locate(variable, name)
            .and_then(|origin| self.field(origin))
            .map_or(b"", |field| field.text(variable).bytes())
    }

    pub(crate) fn all(
        &self,
        variable: Variable,
        name: &'static [u8],
    ) -> impl Iterator<Item = &[u8]> {
        self.fields(variable)
            .filter(move |field| field.name.bytes() == name)
            .map(|field| field.value.bytes())
    }

    /// Drops what a parser has made of the request's body.
    pub(crate) fn forget_body(&mut self) {
        for variable in [Variable::ArgsPost, Variable::Xml, Variable::RequestBody] {
            *self.list(variable) = Vec::new();
        }
    }

    pub(crate) fn forget_derived(&mut self) {
        for field in self.fields.iter_mut().flatten() {
            field.name.forget_derived();
            field.value.forget_derived();
        }
    }
}
