//! Gives the HTTP codecs access to the TCP socket below TLS and other wrappers.

#![expect(unsafe_code, reason = "write batching relies on the contract of `Socket`")]

use std::io::IoSlice;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::batch::{self, Batched};

/// A connection to a client or an upstream.
///
/// # Safety
///
/// [`Batched`] keeps the descriptor that [`Self::tcp`] returns. So the value must own that socket, and must not close or replace
/// it through a shared reference, or in a method of this trait or its supertraits.
pub unsafe trait Socket: AsyncRead + AsyncWrite + Unpin {
    /// Its socket, where nothing stands in between: no TLS, no buffer, no timeout.
    fn plain_tcp(&self) -> Option<&TcpStream> {
        None
    }

    /// Its socket, whatever stands in between: for options, queue lengths and the output of [`Self::encode`].
    fn tcp(&self) -> Option<&TcpStream> {
        self.plain_tcp()
    }

    /// Its socket, if the next read depends on that alone.
    fn unbuffered_tcp(&self) -> Option<&TcpStream> {
        self.plain_tcp()
    }

    /// Appends the bytes that [`Self::tcp`] has to send for `parts`, before anything else is written. False, and without any
    /// effect, if they have to be written in the ordinary way.
    fn encode(&mut self, parts: &[IoSlice<'_>], out: &mut Vec<u8>) -> bool {
        self.plain_tcp().is_some() && batch::copy(parts, out)
    }
}

// SAFETY: it owns an `IO`, and uses it only as a `Socket`.
unsafe impl<IO: Socket> Socket for tokio_rustls::server::TlsStream<IO> {
    fn tcp(&self) -> Option<&TcpStream> {
        self.get_ref().0.tcp()
    }

    fn unbuffered_tcp(&self) -> Option<&TcpStream> {
        let (io, tls) = self.get_ref();
        io.plain_tcp().filter(|_| tls.wants_read())
    }

    fn encode(&mut self, parts: &[IoSlice<'_>], out: &mut Vec<u8>) -> bool {
        let (io, tls) = self.get_mut();
        io.plain_tcp().is_some() && batch::encrypt(tls, parts, out)
    }
}

// SAFETY: it owns an `IO`, and uses it only as a `Socket`.
unsafe impl<IO: Socket> Socket for Box<IO> {
    fn plain_tcp(&self) -> Option<&TcpStream> {
        (**self).plain_tcp()
    }

    fn tcp(&self) -> Option<&TcpStream> {
        (**self).tcp()
    }

    fn unbuffered_tcp(&self) -> Option<&TcpStream> {
        (**self).unbuffered_tcp()
    }

    fn encode(&mut self, parts: &[IoSlice<'_>], out: &mut Vec<u8>) -> bool {
        (**self).encode(parts, out)
    }
}

// SAFETY: it returns no socket.
unsafe impl Socket for tokio::net::UnixStream {}

// SAFETY: it returns no socket.
unsafe impl Socket for tokio::io::DuplexStream {}

// SAFETY: it owns an `IO`, and uses it only as a `Socket`.
unsafe impl<IO: Socket> Socket for Batched<IO> {
    fn plain_tcp(&self) -> Option<&TcpStream> {
        self.get().plain_tcp()
    }

    fn tcp(&self) -> Option<&TcpStream> {
        self.get().tcp()
    }

    fn unbuffered_tcp(&self) -> Option<&TcpStream> {
        self.get().unbuffered_tcp()
    }
}

// SAFETY: it closes its descriptor only when it is dropped.
unsafe impl Socket for TcpStream {
    fn plain_tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}
