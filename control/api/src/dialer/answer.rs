//! Reads the JSON answers of webhooks and extension servers in bounded memory.
//!
//! A limit on bytes is not enough: parsed, `[{"":0},…]` takes a hundred times its length. So the parsed size
//! is estimated first.

use bytes::Bytes;
use http_body::Body;
use serde_json::Value;
use skiff_http::BodyError;

use crate::budget::parsed::parsed_size;

/// The memory that a [`Limit`] allows for each of its bytes.
const MEMORY_PER_BYTE: usize = 8;

/// Why an answer was not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AnswerError {
    #[error("read the response: {0}")]
    Read(String),
    #[error("the response is larger than the limit of {0} bytes")]
    TooLong(usize),
    #[error("the response has too many values: parsing it would take more than {0} bytes")]
    TooManyValues(usize),
    #[error("the response is not JSON: {0}")]
    Syntax(serde_json::Error),
}

/// The largest acceptable answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    bytes: usize,
    /// The limit on the estimated bytes of the parsed answer.
    memory: usize,
    /// The multiple of the request's size that is allowed in addition.
    request_multiple: usize,
}

impl Limit {
    pub(crate) const fn mebibytes(count: usize) -> Self {
        Self {
            bytes: count << 20,
            memory: (count << 20) * MEMORY_PER_BYTE,
            request_multiple: 0,
        }
    }

    /// Raises the limit by a multiple of the review's size, because many webhooks send the review back with
    /// their response.
    pub(crate) const fn plus_request_times(self, request_multiple: usize) -> Self {
        Self {
            request_multiple,
            ..self
        }
    }

    /// Returns the limit for the answer to `request`.
    pub(super) fn for_request(self, request: &[u8]) -> Self {
        Self {
            bytes: self.bytes + self.request_multiple * request.len(),
            memory: self.memory + self.request_multiple * parsed_size(request),
            request_multiple: 0,
        }
    }

    /// Refuses a length above the limit.
    pub(crate) fn check_length(self, length: usize) -> Result<(), AnswerError> {
        if length > self.bytes {
            return Err(AnswerError::TooLong(self.bytes));
        }
        Ok(())
    }

    /// Reads a body, and stops as soon as it is too long.
    pub(crate) async fn read<B>(self, body: B) -> Result<Vec<u8>, AnswerError>
    where
        B: Body<Data = Bytes, Error: std::fmt::Display> + Unpin,
    {
        skiff_http::read_body(body, self.bytes)
            .await
            .map_err(|error| match error {
                BodyError::TooLong(limit) => AnswerError::TooLong(limit),
                BodyError::Read(error) => AnswerError::Read(error.to_string()),
            })
    }

    /// Parses JSON unless the result would be too large.
    pub(crate) fn parse(self, json: &[u8]) -> Result<Value, AnswerError> {
        if parsed_size(json) > self.memory {
            return Err(AnswerError::TooManyValues(self.memory));
        }
        skiff_schema::parse_json(json).map_err(AnswerError::Syntax)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;

    use super::*;

    fn list_of(item: &str, count: usize) -> String {
        format!("[{}]", vec![item; count].join(","))
    }

    #[tokio::test]
    async fn an_endless_body_is_refused() {
        let frame = || Ok::<_, String>(http_body::Frame::data(Bytes::from(vec![b' '; 4096])));
        let body = StreamBody::new(futures::stream::repeat_with(frame));
        let read = Limit::mebibytes(1).read(body).await;
        assert!(matches!(read, Err(AnswerError::TooLong(1_048_576))));
    }

    #[test]
    fn dense_json_is_refused_before_it_is_parsed_unless_the_request_was_as_dense() {
        let limit = Limit::mebibytes(1).plus_request_times(2);
        for item in [r#"{"":0}"#, "[0]", "[[]]"] {
            let dense = list_of(item, 100_000);
            assert!(limit.check_length(dense.len()).is_ok());
            let refused = limit.for_request(b"{}").parse(dense.as_bytes());
            assert!(matches!(refused, Err(AnswerError::TooManyValues(_))), "{item}");
            assert!(
                limit
                    .for_request(dense.as_bytes())
                    .parse(dense.as_bytes())
                    .is_ok()
            );
        }
    }
}
