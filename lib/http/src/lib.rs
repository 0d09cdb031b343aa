//! HTTP clients. [`outside`] reaches services outside the cluster by their URLs, through the proxy that the
//! environment names. [`connection`] speaks HTTP/1 over a stream that the caller has opened to a server, a
//! node or a pod. Both read responses with [`read_body`]. [`bulk`] moves the bytes of a connection
//! after its upgrade.

pub mod bulk;
pub mod connection;
pub mod outside;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Body;

/// A failure of [`read_body`].
#[derive(Debug, thiserror::Error)]
pub enum BodyError<E = hyper::Error> {
    /// The body has more bytes than this limit.
    #[error("the response is larger than the limit of {0} bytes")]
    TooLong(usize),
    /// The connection failed.
    #[error(transparent)]
    Read(E),
}

/// Reads a body of at most `limit` bytes, and stops as soon as it is longer. The caller bounds the wait.
pub async fn read_body<B>(mut body: B, limit: usize) -> Result<Vec<u8>, BodyError<B::Error>>
where
    B: Body<Data = Bytes> + Unpin,
{
    // The frames are copied, because a list of tiny frames would take many times their length.
    let mut bytes = Vec::with_capacity(body.size_hint().lower().min(limit as u64) as usize);
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(BodyError::Read)?.into_data() else {
            continue;
        };
        if bytes.len() + data.len() > limit {
            return Err(BodyError::TooLong(limit));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_may_reach_its_limit_but_not_exceed_it() {
        assert_eq!(read_body("four".to_owned(), 4).await.unwrap(), b"four");
        let refused = read_body("four".to_owned(), 3).await;
        assert!(matches!(refused, Err(BodyError::TooLong(3))));
    }
}
