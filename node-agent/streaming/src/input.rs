//! Queues a client's input for a process or a port that may not be reading.

use bytes::Bytes;
use skiff_http::bulk::PAYLOAD_BYTES;
use tokio::sync::mpsc::{Sender, error::SendError};

/// Sends a message to a queue in pieces, so that the queue's length bounds its bytes. The pieces are copies,
/// because a slice would keep the whole buffer of the message alive.
pub async fn enqueue<T>(queue: &Sender<T>, message: &[u8], item: fn(Bytes) -> T) -> Result<(), SendError<T>> {
    for piece in message.chunks(PAYLOAD_BYTES) {
        queue.send(item(Bytes::copy_from_slice(piece))).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{convert::identity, pin::pin};

    use futures::poll;
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_large_message_holds_its_reader_up_and_arrives_whole() {
        let message = Vec::from_iter((0..3 * PAYLOAD_BYTES + 1).map(|at| (at % 251) as u8));
        let (sender, mut queue) = mpsc::channel(2);
        let mut sending = pin!(enqueue(&sender, &message, identity));
        assert!(poll!(&mut sending).is_pending());
        let mut pieces = Vec::new();
        queue.recv_many(&mut pieces, 2).await;
        sending.await.unwrap();
        queue.recv_many(&mut pieces, 2).await;
        assert!(pieces.concat() == message);
    }
}
