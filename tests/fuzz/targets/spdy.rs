//! SPDY: the input as a client's bytes, as an uncompressed header block, and as headers and data that must
//! arrive.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../node-agent/streaming/src"]
mod streaming {
    pub mod input;
    pub mod spdy;
}
// Again, for the client's side: they are private to `spdy`.
#[path = "../../../node-agent/streaming/src/spdy"]
mod client {
    pub mod frame;
    pub mod headers;
}

use std::{collections::HashMap, io::Cursor};

use streaming::{
    input,
    spdy::{Connection, Stream},
};
use tokio::io::{AsyncRead, AsyncWrite};

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

libfuzzer_sys::fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        serve(data.to_vec()).await;
        // A zlib header and one stored block.
        let length = data.len() as u16;
        let block = [
            &[0x78, 1, 0][..],
            &length.to_le_bytes(),
            &(!length).to_le_bytes(),
            data,
        ]
        .concat();
        serve(syn_stream(1, &block)).await;
        check_round_trip(data).await;
    });
}

/// Accepts every stream that `input` opens, and returns each with its data.
async fn serve(input: Vec<u8>) -> Vec<(Stream, Vec<u8>)> {
    let mut connection = Connection::start(tokio::io::join(Cursor::new(input), tokio::io::sink()));
    let mut readers = Vec::new();
    while let Some(mut stream) = connection.accept().await {
        readers.push(tokio::spawn(async move {
            stream.writer().reply().await.unwrap();
            let mut received = Vec::new();
            while let Some(bytes) = stream.receive().await {
                received.extend(bytes);
            }
            (stream, received)
        }));
    }
    let mut streams = Vec::new();
    for reader in readers {
        streams.push(reader.await.unwrap());
    }
    streams
}

/// Two streams, because the second header block depends on the compression state that the first has left.
async fn check_round_trip(data: &[u8]) {
    let text = String::from_utf8_lossy(data).to_lowercase();
    let headers: Vec<_> = text.lines().filter_map(|line| line.split_once(':')).collect();
    let mut compressor = client::headers::Compressor::new();
    let mut input = Vec::new();
    for id in [1, 3] {
        input.extend(syn_stream(id, &compressor.compress(&headers).unwrap()));
        input.extend(client::frame::data(id, data, client::frame::FIN));
    }
    let streams = serve(input).await;
    assert_eq!(streams.len(), 2);
    let expected: HashMap<_, _> = headers.into_iter().collect();
    for (stream, received) in streams {
        assert_eq!(received, data);
        assert!(
            expected
                .iter()
                .all(|(name, value)| stream.header(name) == Some(value))
        );
    }
}

fn syn_stream(id: u32, block: &[u8]) -> Vec<u8> {
    let length = (10 + block.len() as u32).to_be_bytes();
    [&[0x80, 3, 0, 1][..], &length, &id.to_be_bytes(), &[0; 6], block].concat()
}

#[cfg(not(feature = "libfuzzer"))]
fn main() {
    skiff_fuzz::replay(check);
}
