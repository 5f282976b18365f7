//! One address for all peers, as DNS or anycast gives them: a connection goes to a peer that takes it.

use pontoon_base::task::Group;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

/// Listens on a free port; its address.
pub(super) async fn start(peers: Vec<String>, tasks: &Group) -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let connections = tasks.clone();
    let stop = tasks.stop_token();
    tasks.spawn(async move {
        let mut peers = peers;
        while let Some(Ok((mut client, _))) = stop.run_until_cancelled(listener.accept()).await {
            peers.rotate_left(1);
            let (peers, stop) = (peers.clone(), stop.clone());
            connections.spawn(async move {
                for peer in peers {
                    if let Ok(mut peer) = TcpStream::connect(peer).await {
                        let copying = copy_bidirectional(&mut client, &mut peer);
                        // Either side may go away.
                        drop(stop.run_until_cancelled(copying).await);
                        return;
                    }
                }
            });
        }
    });
    Ok(address)
}
