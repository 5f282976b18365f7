//! The conversation between the old and the new process, on a socket pair that is the new one's standard input.
//!
//! A frame is its length in four bytes, and then JSON. A descriptor travels with one byte of its own.
//!
//! | new process | old process, before it responds | response |
//! |---|---|---|
//! | `Hello` | chooses the version | `Offer`, and its descriptors |
//! | `Prepared`: the configuration is valid | releases Raft and storage | a frame with the state; empty in a cluster |
//! | `Ready`: it has a plan | stops reading datagrams | `Proceed` |
//! | `Serving`: it accepts | names the new main process | `Commit` |
//! | `Done` | drains | closes the socket as it exits |
//!
//! Later releases must speak this. They may add fields; any other change needs a new version, and `Hello` never changes.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::PathBuf;

use anyhow::{Result, anyhow, ensure};
use pontoon_entrypoint::registry::Label;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;

pub(super) const VERSION: u32 = 1;
/// Holds the id of the old process, so that the children of the new one ignore it.
pub(super) const VARIABLE: &str = "PONTOON_HANDOVER";

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "type")]
pub(super) enum Message {
    Hello {
        versions: Vec<u32>,
        release: String,
    },
    Offer(Box<Offer>),
    Prepared,
    Ready,
    Proceed,
    Serving,
    Commit {
        presence: Option<String>,
    },
    Done,
    /// The new process is shutting down, and so should the old one.
    Stop,
    /// The last message of a new process that exits with an error.
    Failed {
        error: String,
    },
}

/// Its descriptors follow in this order: the link between the replicas, the sockets, the helper, the peer port.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Offer {
    pub(super) version: u32,
    /// Where the next upgrade finds its binary.
    pub(super) executable: PathBuf,
    /// With the number of descriptors.
    pub(super) sockets: Vec<(Label, usize)>,
    /// Describes the helper process for floating addresses.
    pub(super) helper: Option<String>,
    /// Set in a cluster.
    pub(super) data_dir: Option<PathBuf>,
    /// The feature level that the old release supports.
    pub(super) level: u32,
    /// The old process is ready, so the new one must not replace it before it is too.
    pub(super) must_be_ready: bool,
    /// The old process knows a leader. Readiness alone does not show that the new one reaches its peers.
    pub(super) must_have_leader: bool,
    /// An upgrade has failed, and both processes run the old binary.
    pub(super) is_fallback: bool,
    /// Only for a fallback that is configured by a file.
    pub(super) fallback: Option<Fallback>,
}

/// The active startup configuration. Its file may be the reason why the upgrade has failed.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Fallback {
    pub(super) startup: String,
    pub(super) file: PathBuf,
}

pub(super) struct Channel(pub(super) UnixStream);

impl Channel {
    pub(super) fn new(descriptor: OwnedFd) -> io::Result<Self> {
        let stream = std::os::unix::net::UnixStream::from(descriptor);
        stream.set_nonblocking(true)?;
        UnixStream::from_std(stream).map(Self)
    }

    pub(super) async fn send(&mut self, message: &Message) -> io::Result<()> {
        self.send_frame(&serde_json::to_vec(message)?).await
    }

    /// `Failed` becomes an error.
    pub(super) async fn receive(&mut self) -> Result<Message> {
        match serde_json::from_slice(&self.receive_frame().await?)? {
            Message::Failed { error } => Err(anyhow!(error)),
            message => Ok(message),
        }
    }

    pub(super) async fn expect(&mut self, expected: &Message) -> Result<()> {
        ensure!(self.receive().await? == *expected, "unexpected message in the handover");
        Ok(())
    }

    pub(super) async fn send_frame(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_u32(u32::try_from(bytes.len()).map_err(io::Error::other)?).await?;
        self.0.write_all(bytes).await
    }

    /// Unbuffered, because reading ahead would discard descriptors.
    pub(super) async fn receive_frame(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.0.read_u32().await? as usize];
        self.0.read_exact(&mut bytes).await?;
        Ok(bytes)
    }

    pub(super) async fn send_descriptor(&self, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let send = || {
            let descriptors = [descriptor];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(&descriptors));
            sendmsg(&self.0, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
            Ok(())
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }

    pub(super) async fn receive_descriptor(&self) -> io::Result<OwnedFd> {
        let receive = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            recvmsg(
                &self.0,
                &mut [IoSliceMut::new(&mut [0])],
                &mut control,
                RecvFlags::CMSG_CLOEXEC,
            )?;
            let descriptor = control.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
                _ => None,
            });
            descriptor.ok_or_else(|| io::Error::other("a descriptor did not arrive"))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_version_1_stay_readable() {
        let conversation = r#"[
            {"type": "hello", "versions": [1, 2], "release": "9.0.0", "addedLater": true},
            {"type": "offer", "version": 1, "executable": "/usr/bin/pontoon", "helper": null, "dataDir": "/data", "level": 5,
             "sockets": [[{"owner": "web", "address": ":80", "kind": "stream", "isActivated": false}, 2]],
             "mustBeReady": true, "mustHaveLeader": true, "isFallback": false, "fallback": null},
            {"type": "prepared", "addedLater": true}, {"type": "ready"}, {"type": "proceed"}, {"type": "serving"},
            {"type": "commit", "presence": "{}"}, {"type": "done"}, {"type": "stop"}, {"type": "failed", "error": "why"}
        ]"#;
        assert_eq!(serde_json::from_str::<Vec<Message>>(conversation).unwrap().len(), 10);
    }
}
