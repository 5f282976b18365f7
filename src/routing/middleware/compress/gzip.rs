//! The gzip encoder.
//!
//! A streaming encoder clears 384 kB when it is created, which takes longer than compressing a small body. So a small body that
//! arrives without a pause is compressed in one call instead, by a compressor that the thread reuses.

use std::cell::RefCell;
use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use libdeflater::{CompressionLvl, Compressor};

const SMALL_BYTES_MAX: usize = 32 * 1024;
/// A small body has few matches to choose from, so higher levels take twice the time to save a few percent.
const SMALL_LEVEL: i32 = 1;

thread_local! {
    static COMPRESSOR: RefCell<Compressor> =
        RefCell::new(Compressor::new(CompressionLvl::new(SMALL_LEVEL).unwrap_or_default()));
}

#[derive(Default)]
pub(super) struct Gzip {
    /// All input, until there is a stream.
    input: Vec<u8>,
    /// Empty until a small body is finished.
    output: Vec<u8>,
    stream: Option<GzEncoder<Vec<u8>>>,
}

impl Gzip {
    pub(super) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        if self.stream.is_some() || self.input.len() + data.len() > SMALL_BYTES_MAX {
            return self.stream()?.write_all(data);
        }
        self.input.extend_from_slice(data);
        Ok(())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.stream()?.flush()
    }

    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        self.stream.as_mut().map_or(&mut self.output, GzEncoder::get_mut)
    }

    pub(super) fn finish(self) -> io::Result<Vec<u8>> {
        let Self { input, mut output, stream } = self;
        if let Some(stream) = stream {
            return stream.finish();
        }
        COMPRESSOR.with_borrow_mut(|compressor| {
            output.resize(compressor.gzip_compress_bound(input.len()), 0);
            let length = compressor.gzip_compress(&input, &mut output).map_err(io::Error::other)?;
            output.truncate(length);
            Ok(output)
        })
    }

    fn stream(&mut self) -> io::Result<&mut GzEncoder<Vec<u8>>> {
        let stream =
            self.stream.get_or_insert_with(|| GzEncoder::new(Vec::new(), Compression::default()));
        stream.write_all(&std::mem::take(&mut self.input))?;
        Ok(stream)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn the_change_to_streaming_loses_nothing() {
        for length in [0, 2, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 3 * SMALL_BYTES_MAX] {
            for pauses in [false, true] {
                let text: Vec<u8> = (0..251).cycle().take(length).collect();
                let (first, second) = text.split_at(length / 2);
                let mut gzip = Gzip::default();
                gzip.write(first).unwrap();
                if pauses {
                    gzip.flush().unwrap();
                }
                let mut bytes = std::mem::take(gzip.output());
                gzip.write(second).unwrap();
                assert_eq!(gzip.stream.is_some(), pauses || length > SMALL_BYTES_MAX);
                bytes.extend(gzip.finish().unwrap());
                let mut decoded = Vec::new();
                flate2::read::GzDecoder::new(&*bytes).read_to_end(&mut decoded).unwrap();
                assert!(decoded == text, "{length} bytes, pause: {pauses}");
            }
        }
    }
}
