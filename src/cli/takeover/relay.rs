//! TCP proxy from a new server's client port to the old ensemble, so that clients can move to the new addresses well before the switch.
//! Forwards bytes without parsing them.

use super::link::ZkLeaderLink;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Connect timeout, after which the next old server is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of proxied clients. Each uses two sockets.
const CLIENTS_MAX: usize = 20_000;
/// Delay after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Starts a thread that proxies clients from `address` until the process exits.
pub fn start(address: SocketAddr, link: Arc<ZkLeaderLink>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(TcpListener::bind(address))?;
    thread::Builder::new().name("relay".into()).spawn(move || runtime.block_on(accept(listener, link)))?;
    Ok(())
}

async fn accept(listener: TcpListener, link: Arc<ZkLeaderLink>) {
    let places = Arc::new(Semaphore::new(CLIENTS_MAX));
    loop {
        let place = places.clone().acquire_owned().await.expect("it is never closed");
        match listener.accept().await {
            Ok((client, _)) => {
                let addresses = link.client_addresses();
                tokio::spawn(async move {
                    relay(client, addresses).await;
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn relay(mut client: TcpStream, addresses: Vec<(String, u16)>) {
    for address in addresses {
        let Ok(Ok(mut server)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await else { continue };
        let (Ok(()), Ok(())) = (client.set_nodelay(true), server.set_nodelay(true)) else { return };
        // Either side may disconnect at any time; the client then reconnects.
        let _ = copy_bidirectional(&mut client, &mut server).await;
        return;
    }
}
