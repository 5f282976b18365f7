//! Compressed request bodies (RFC 9110, 8.4).

use std::io::{self, Read};

use ::http::HeaderMap;
use ::http::header::CONTENT_ENCODING;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use pontoon_ai_formats::{Failure, json};

/// 8 MiB (RFC 9659). A frame could otherwise make the decoder allocate 128 MiB.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Gzip,
    Deflate,
    Zstd,
}

impl Encoding {
    /// `None` for a body that is not compressed. Several encodings are rejected, because each would multiply the work.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>, Failure> {
        let values = headers.get_all(CONTENT_ENCODING).iter();
        let mut names = values
            .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
            .map(|name| name.trim_ascii().to_ascii_lowercase())
            .filter(|name| !name.is_empty() && name != b"identity");
        match (names.next().as_deref(), names.next()) {
            (None, _) => Ok(None),
            (Some(b"gzip" | b"x-gzip"), None) => Ok(Some(Self::Gzip)),
            (Some(b"deflate"), None) => Ok(Some(Self::Deflate)),
            (Some(b"zstd"), None) => Ok(Some(Self::Zstd)),
            (Some(_), _) => Err(Failure::new(
                415,
                "unsupported_encoding",
                "send the body without Content-Encoding, or with one of gzip, deflate and zstd",
            )),
        }
    }

    pub(crate) fn decoder(self, bytes: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        Ok(match self {
            Self::Gzip => Box::new(MultiGzDecoder::new(bytes)),
            Self::Deflate => Box::new(ZlibDecoder::new(bytes)),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(bytes)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
        })
    }
}

/// True unless the first bytes of a body show that it is no JSON object, once they are decoded.
pub(crate) fn may_be_object(headers: &HeaderMap, first: &[u8]) -> bool {
    let Ok(Some(encoding)) = Encoding::of(headers) else { return json::may_be_object(first) };
    let mut start = [0; 64];
    let length = encoding.decoder(first).and_then(|mut decoder| decoder.read(&mut start));
    json::may_be_object(start.get(..length.unwrap_or(0)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::bufread::{GzEncoder, ZlibEncoder};

    use super::*;

    fn headers(encoding: &str) -> HeaderMap {
        HeaderMap::from_iter([(CONTENT_ENCODING, encoding.parse().unwrap())])
    }

    fn read(mut reader: impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).map(|_| bytes)
    }

    fn encoded(plain: &[u8]) -> [(HeaderMap, Vec<u8>); 3] {
        [
            (headers("GZip"), read(GzEncoder::new(plain, Compression::fast())).unwrap()),
            (
                headers("identity, deflate"),
                read(ZlibEncoder::new(plain, Compression::fast())).unwrap(),
            ),
            (headers("zstd"), zstd::encode_all(plain, 1).unwrap()),
        ]
    }

    #[test]
    fn each_encoding_is_decoded_and_a_truncated_body_is_an_error() {
        for (headers, bytes) in encoded(b"{\"model\": \"m\"}") {
            let encoding = Encoding::of(&headers).unwrap().unwrap();
            assert_eq!(read(encoding.decoder(&bytes).unwrap()).unwrap(), b"{\"model\": \"m\"}");
            assert!(
                read(encoding.decoder(&bytes[..bytes.len() - 6]).unwrap()).is_err(),
                "{encoding:?}"
            );
        }
    }

    #[test]
    fn unknown_and_stacked_encodings_are_rejected() {
        for encoding in ["br", "gzip, gzip"] {
            assert_eq!(Encoding::of(&headers(encoding)).unwrap_err().status, 415);
        }
    }

    #[test]
    fn a_compressed_body_counts_as_an_object_until_it_shows_otherwise() {
        for ((headers, object), (_, other)) in encoded(b"{}").into_iter().zip(encoded(b"a,b")) {
            assert!(may_be_object(&headers, &object) && may_be_object(&headers, &other[..1]));
            assert!(!may_be_object(&headers, &other));
        }
    }
}
