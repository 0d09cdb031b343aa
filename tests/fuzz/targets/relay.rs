//! Frames between agents: the input as the other agent's bytes, and as data that must arrive.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../node-agent/traffic/src/relay/wire/mod.rs"]
mod wire;
/// `wire` names this type only as the default transport.
type Connection = tokio::io::DuplexStream;

use skiff_netns_proxy::remote::RemoteStream as _;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, join, sink},
    sync::mpsc,
};
use wire::{Purpose, Request, Stream, Wire};

libfuzzer_sys::fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let mut dialler = join(data, sink());
        if let Ok(request) = wire::read_request(&mut dialler).await {
            let mut sent = Vec::new();
            let accepted = &b"A\0\0\0"[..];
            wire::ask(&mut join(accepted, &mut sent), request)
                .await
                .unwrap()
                .unwrap();
            assert_eq!(
                wire::read_request(&mut join(&sent[..], sink())).await.unwrap(),
                request
            );
            let _ = stream(dialler).read_to_end(&mut Vec::new()).await;
        }
        let address = ([192, 0, 2, 1], 80).into();
        let request = Request {
            purpose: Purpose::Stream,
            backend: address,
            client: address,
        };
        let mut server = join(data, sink());
        match wire::ask(&mut server, request).await {
            Ok(Ok(())) => {
                let _ = stream(server).read_to_end(&mut Vec::new()).await;
            }
            Ok(Err(refusal)) => {
                let _ = refusal.to_string();
            }
            Err(_) => {}
        }
        check_round_trip(data).await;
    });
}

fn stream<C: Wire>(connection: C) -> Stream<C> {
    Stream::new(connection, mpsc::unbounded_channel().0.downgrade())
}

/// The first byte is the size of the transport's buffer. Each line is one write, and urgent if it is a single
/// byte.
async fn check_round_trip(data: &[u8]) {
    let [buffer, data @ ..] = data else { return };
    let (ours, theirs) = duplex(usize::from(*buffer) + 1);
    let mut writer = stream(ours);
    let mut reader = stream(theirs);
    let writes = || data.split(|byte| *byte == b'\n');
    let write = async {
        for bytes in writes() {
            if bytes.len() == 1 {
                writer.mark_urgent();
            }
            writer.write_all(bytes).await.unwrap();
        }
        writer.shutdown().await.unwrap();
    };
    let read = async {
        let mut received = Vec::new();
        let mut part = [0; 64];
        while let count @ 1.. = reader.read(&mut part).await.unwrap() {
            received.extend(part[..count].iter().map(|byte| (*byte, reader.is_urgent())));
        }
        received
    };
    let sent = writes().flat_map(|bytes| bytes.iter().map(move |byte| (*byte, bytes.len() == 1)));
    assert_eq!(tokio::join!(write, read).1, sent.collect::<Vec<_>>());
}

#[cfg(not(feature = "libfuzzer"))]
fn main() {
    skiff_fuzz::replay(check);
}
