//! A connection to an API server, which fails when that server is lost.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::future::BoxFuture;
use skiff_socket::BufferedSocket;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};

/// A socket on which a read or a write fails instead of waiting, once the probe has given its server up.
pub(super) struct ServerSocket {
    socket: BufferedSocket,
    // Each direction has its own future, because they may wait in different tasks.
    read_loss: Loss,
    write_loss: Loss,
}

impl ServerSocket {
    /// Wraps a socket. `lost` is closed when its server fails.
    pub(super) fn new(socket: BufferedSocket, lost: watch::Receiver<()>) -> Self {
        Self {
            socket,
            read_loss: Loss::new(lost.clone()),
            write_loss: Loss::new(lost),
        }
    }
}

/// The wait for the loss of a server; `None` after the loss.
struct Loss(Option<BoxFuture<'static, ()>>);

impl Loss {
    fn new(mut lost: watch::Receiver<()>) -> Self {
        Self(Some(Box::pin(async move {
            // No value is ever sent, so only the closing ends the wait.
            let _ = lost.changed().await;
        })))
    }

    /// Turns a pending operation into a failure when the server is lost.
    fn interrupt<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        if let Some(lost) = &mut self.0 {
            ready!(lost.as_mut().poll(cx));
            self.0 = None;
        }
        let kind = io::ErrorKind::ConnectionAborted;
        Poll::Ready(Err(io::Error::new(kind, "the API server is not ready")))
    }
}

impl AsyncRead for ServerSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_read(cx, buffer);
        self.read_loss.interrupt(cx, polled)
    }
}

impl AsyncWrite for ServerSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.write_loss.interrupt(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[tokio::test]
    async fn the_loss_of_the_server_ends_a_read_and_a_write_that_wait_in_different_tasks() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let (alive, lost) = watch::channel(());
        let socket = skiff_socket::settle(stream, Duration::from_secs(3600)).unwrap();
        let (mut reader, mut writer) = tokio::io::split(ServerSocket::new(socket, lost));
        let reading = tokio::spawn(async move { reader.read(&mut [0]).await.map(drop) });
        let writing = tokio::spawn(async move {
            loop {
                writer.write_all(&[0; 1 << 16]).await?;
            }
        });
        server.read_u8().await.unwrap();
        drop(alive);
        for task in [reading, writing] {
            let failure = task.await.unwrap().unwrap_err();
            assert_eq!(failure.kind(), io::ErrorKind::ConnectionAborted);
        }
    }
}
