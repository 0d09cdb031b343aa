//! A WebSocket as a plain stream of bytes.

use futures::{SinkExt, StreamExt, stream};
use skiff_http::bulk::BatchReader;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio_tungstenite::tungstenite::Message;

use crate::{
    remote::websocket::{MESSAGE_BYTES, Socket},
    spdy::MAX_FRAME,
};

/// The bytes of the binary messages, both ways, until either side ends. An error ends the stream like a
/// close, and the SPDY connection on top reports it.
pub fn bytes(socket: Socket) -> DuplexStream {
    let (ours, theirs) = tokio::io::duplex(MAX_FRAME);
    let (mut sink, mut messages) = socket.split();
    let (outgoing, mut incoming) = tokio::io::split(ours);
    tokio::spawn(async move {
        let receive = async {
            while let Some(Ok(message)) = messages.next().await {
                match message {
                    Message::Binary(bytes) if incoming.write_all(&bytes).await.is_err() => return,
                    Message::Close(_) => break,
                    _ => {}
                }
            }
            let _ = incoming.shutdown().await;
        };
        let send = async {
            let mut outgoing = BatchReader::new(outgoing, MAX_FRAME);
            while let Ok(Some(batch)) = outgoing.next().await {
                let messages = batch
                    .chunks(MESSAGE_BYTES)
                    .map(|part| Ok(Message::binary(part.to_vec())));
                if sink
                    .send_all(&mut stream::iter(Vec::from_iter(messages)))
                    .await
                    .is_err()
                {
                    return;
                }
            }
            let _ = sink.close().await;
        };
        tokio::select! {
            () = receive => {}
            () = send => {}
        }
    });
    theirs
}
