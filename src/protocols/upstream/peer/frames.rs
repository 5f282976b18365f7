//! Datagrams and messages on a connection between peers: each follows its length, in two bytes.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const LENGTH_BYTES: usize = 2;
const READ_BYTES: usize = 2048;

/// Received bytes that have not been taken as frames yet.
#[derive(Debug, Default)]
pub struct Reader(BytesMut);

impl Reader {
    /// Reads until a frame is complete. Canceling it loses nothing.
    pub async fn fill(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        while self.complete_length().is_none() {
            self.0.reserve(READ_BYTES);
            if stream.read_buf(&mut self.0).await? == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the peer closed the connection",
                ));
            }
        }
        Ok(())
    }

    pub fn pop(&mut self) -> Option<Bytes> {
        let length = self.complete_length()?;
        self.0.advance(LENGTH_BYTES);
        Some(self.0.split_to(length).freeze())
    }

    fn complete_length(&self) -> Option<usize> {
        let (length, rest) = self.0.split_first_chunk::<LENGTH_BYTES>()?;
        Some(usize::from(u16::from_be_bytes(*length))).filter(|length| *length <= rest.len())
    }
}

/// Reads one frame, and nothing beyond it.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut bytes = vec![0; usize::from(length)];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// After an error or a cancellation, the stream is unusable.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[length.to_be_bytes().as_slice(), bytes].concat()).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_keep_their_boundaries_however_they_arrive() {
        let sizes = [0, 1, 5000, 0, 65535];
        let ((mut near, mut far), mut reader) = (tokio::io::duplex(333), Reader::default());
        let sending = async move {
            for size in sizes {
                write(&mut near, &vec![7; size]).await.unwrap();
            }
            assert!(write(&mut near, &vec![7; 65536]).await.is_err());
        };
        let receiving = async {
            for size in sizes {
                reader.fill(&mut far).await.unwrap();
                assert_eq!(reader.pop().unwrap(), vec![7_u8; size]);
            }
        };
        tokio::join!(sending, receiving);
        assert!(reader.fill(&mut far).await.is_err());
    }
}
