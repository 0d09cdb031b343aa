//! Moves the bytes of upgraded connections, such as those of exec and port-forward, with few system calls.
//!
//! A batch of payload should cross each hop in one read and one write. Every layer adds a header to it, so
//! the limit of each layer is a little above that of the layer inside it. Equal limits would leave a few
//! bytes of each batch for a second call.

mod batch;
mod joined;
#[cfg(test)]
mod tests;

use std::io;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

pub use self::{
    batch::{Batch, BatchReader},
    joined::JoinedWrites,
};

/// The most bytes to take from a process or a pod at once. It is the capacity of a pipe.
pub const PAYLOAD_BYTES: usize = 64 << 10;
/// The most bytes of a copy, and of a frame in a tunnel: a payload with the headers of WebSocket and SPDY.
pub const FRAME_BYTES: usize = PAYLOAD_BYTES + 512;
/// The limit on unsent bytes with which TLS takes a tunnel's frame in one write.
pub const TLS_BYTES: usize = FRAME_BYTES + 512;

/// Copies `reader` to its end, and flushes each batch. It leaves `writer` open.
pub async fn copy(reader: impl AsyncRead + Unpin, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut reader = BatchReader::new(reader, FRAME_BYTES);
    while let Some(batch) = reader.next().await? {
        writer.write_all(&batch).await?;
        writer.flush().await?;
    }
    Ok(())
}

/// Copies between two streams until both directions have ended or one fails. The end of one stream's input
/// shuts down the other's output.
pub async fn copy_both_ways(
    one: impl AsyncRead + AsyncWrite,
    other: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    async fn one_way(reader: impl AsyncRead + Unpin, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        copy(reader, &mut writer).await?;
        writer.shutdown().await
    }
    let (from_one, to_one) = tokio::io::split(one);
    let (from_other, to_other) = tokio::io::split(other);
    tokio::try_join!(one_way(from_one, to_other), one_way(from_other, to_one))?;
    Ok(())
}
