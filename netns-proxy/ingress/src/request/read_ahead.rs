//! Lets a short chunked response reach its client in one write.
//!
//! The task of a backend connection decodes a frame only after the previous one has been taken. The client's
//! task would therefore write the first chunk before it learns of the end that arrived with it, and would
//! need a second packet for that end.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Body as _, Frame};
use hyper::body::Incoming;

type Item = hyper::Result<Frame<Bytes>>;

#[derive(Default)]
pub(super) struct ReadAhead {
    /// The item that has been taken from the body and not passed on.
    item: Option<Item>,
    has_started: bool,
}

impl ReadAhead {
    /// Takes the first frame if it has arrived, and gives the backend's task one turn. Never waits for the
    /// backend itself.
    pub async fn start(&mut self, body: &mut Incoming) {
        poll_fn(|cx| {
            if !self.has_started
                && let Poll::Ready(Some(item)) = Pin::new(&mut *body).poll_frame(cx)
            {
                self.has_started = true;
                return self.defer(cx, item);
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Polls `body`, with the frame that [`Self::start`] took in front.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>, body: &mut Incoming) -> Poll<Option<Item>> {
        if let Some(item) = self.item.take() {
            return Poll::Ready(Some(item));
        }
        match Pin::new(body).poll_frame(cx) {
            // hyper discards its unwritten bytes at an error, so it first gets a turn to write the head and
            // the data.
            Poll::Ready(Some(Err(error))) if self.has_started => self.defer(cx, Err(error)),
            polled => polled,
        }
    }

    fn defer<T>(&mut self, cx: &Context<'_>, item: Item) -> Poll<T> {
        self.item = Some(item);
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// Describes the first `N` polls, without a pause between them, of a body whose `chunks` arrive with its
    /// head.
    async fn polls<const N: usize>(chunks: &'static str) -> [&'static str; N] {
        let (near, mut far) = duplex(1024);
        let mut sender = skiff_http::connection::open(near).await.unwrap();
        let response = sender.send_request(http::Request::new(String::new()));
        far.read_u8().await.unwrap();
        let text = format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}");
        far.write_all(text.as_bytes()).await.unwrap();
        let client = tokio::spawn(async move {
            let mut body = response.await.unwrap().into_body();
            let mut ahead = ReadAhead::default();
            ahead.start(&mut body).await;
            let cx = &mut Context::from_waker(Waker::noop());
            [(); N].map(|()| match ahead.poll_frame(cx, &mut body) {
                Poll::Pending => "flush",
                Poll::Ready(Some(Ok(_))) => "data",
                Poll::Ready(Some(Err(_))) => "error",
                Poll::Ready(None) => "end",
            })
        });
        client.await.unwrap()
    }

    #[tokio::test]
    async fn an_end_that_has_arrived_follows_its_data_without_a_flush() {
        assert_eq!(polls("2\r\nok\r\n0\r\n\r\n").await, ["data", "end"]);
        assert_eq!(polls("0\r\n\r\n").await, ["end"]);
    }

    #[tokio::test]
    async fn neither_a_silent_nor_a_broken_backend_holds_back_what_it_has_sent() {
        assert_eq!(polls("").await, ["flush"]);
        assert_eq!(polls("2\r\nok\r\n").await, ["data", "flush"]);
        assert_eq!(polls("2\r\nok\r\nnonsense\r\n").await, ["data", "flush", "error"]);
    }
}
