//! One member of a store, with plain TCP to the others.

use std::{
    collections::HashMap,
    io::{BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    sync::mpsc,
    time::Duration,
};

use anyhow::Context as _;
use bytes::Bytes;
use skiff_raft::{
    Transport, change_of, decode, encode,
    eraftpb::{ConfChangeType, Message},
};
use skiff_store::{Config, FirstStart, Store};

/// Opens member `id` of those at `peers`, and returns when it has caught up. Member 1 leads, and adds the
/// others.
pub async fn open(dir: &Path, id: u64, peers: &[SocketAddr]) -> anyhow::Result<Store> {
    let mut addresses: HashMap<u64, SocketAddr> = (1..).zip(peers.iter().copied()).collect();
    let listener = TcpListener::bind(addresses.remove(&id).context("no PEER_ADDRESS for this ID")?)?;
    let config = Config {
        member: id,
        first_start: if id == 1 {
            FirstStart::Alone
        } else {
            FirstStart::Join
        },
        ..Config::new(dir)
    };
    let wires = Wires(
        addresses
            .iter()
            .map(|(other, address)| (*other, wire(*address)))
            .collect(),
    );
    let store = Store::open_with(config, wires).await?;
    serve(listener, store.clone());
    if id == 1 {
        for other in 2..=peers.len() as u64 {
            store
                .change_members(change_of(ConfChangeType::AddNode, other))
                .await?;
        }
    }
    while store.read_barrier().await.is_err() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(store)
}

struct Wires(HashMap<u64, mpsc::Sender<Message>>);

impl Transport for Wires {
    fn send(&mut self, message: Message) {
        if let Some(wire) = self.0.get(&message.to) {
            wire.send(message).ok();
        }
    }
}

/// Connects to a member, and batches the queued messages into one write.
#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark is not part of the server"
)]
fn wire(address: SocketAddr) -> mpsc::Sender<Message> {
    let (sender, messages) = mpsc::channel::<Message>();
    std::thread::spawn(move || {
        let mut stream: Option<TcpStream> = None;
        let mut out = Vec::new();
        while let Ok(first) = messages.recv() {
            out.clear();
            for message in std::iter::once(first).chain(messages.try_iter()) {
                let start = out.len();
                out.extend_from_slice(&[0; 4]);
                if encode(&message, &mut out).is_err() {
                    out.truncate(start);
                    continue;
                }
                let length = (out.len() - start - 4) as u32;
                out[start..start + 4].copy_from_slice(&length.to_le_bytes());
            }
            if stream.is_none() {
                stream = TcpStream::connect(address).ok();
                stream.iter().for_each(|stream| drop(stream.set_nodelay(true)));
            }
            // Raft resends lost messages.
            if stream
                .as_mut()
                .is_none_or(|stream| stream.write_all(&out).is_err())
            {
                stream = None;
            }
        }
    });
    sender
}

#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark is not part of the server"
)]
fn serve(listener: TcpListener, store: Store) {
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let store = store.clone();
            std::thread::spawn(move || {
                let mut stream = BufReader::with_capacity(64 << 10, stream);
                let mut length = [0; 4];
                while stream.read_exact(&mut length).is_ok() {
                    let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
                    if stream.read_exact(&mut bytes).is_err() {
                        return;
                    }
                    if let Ok(message) = decode(&Bytes::from(bytes)) {
                        store.receive(message);
                    }
                }
            });
        }
    });
}
