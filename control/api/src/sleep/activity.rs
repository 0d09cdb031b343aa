//! Asks a node how much its clients use Services.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::Full;
use skiff_http::{connection, read_body};
use skiff_protocol::sleep::ACTIVITY_PATH;
use skiff_sleep_plan::{Questions, Reports};

use crate::{aggregation::Extensions, status::Status};

/// The timeout for a node's reports, which is longer than a node waits for a withdrawal.
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_REPORT_BYTES: usize = 256;

impl Extensions {
    /// Returns a node's reports.
    ///
    /// # Errors
    /// A 5xx if the node does not answer.
    pub async fn activity(&self, node: &str, questions: &Questions) -> Result<Reports, Status> {
        let ask = async {
            let stream = self.dialer.node(node).await?;
            let body = Full::new(Bytes::from(serde_json::json!(questions).to_string()));
            let request = Request::post(ACTIVITY_PATH)
                .header(header::HOST, "node")
                .body(body)
                .map_err(Status::internal)?;
            let (response, _connection) = connection::send_once(stream, request)
                .await
                .map_err(Status::internal)?;
            let code = response.status().as_u16();
            if code != 200 {
                return Err(Status::unavailable(format!("the node answered {code}")));
            }
            let body = read_body(response.into_body(), (questions.len() + 1) * MAX_REPORT_BYTES);
            serde_json::from_slice(&body.await.map_err(Status::internal)?).map_err(Status::internal)
        };
        tokio::time::timeout(TIMEOUT, ask)
            .await
            .map_err(Status::internal)?
    }
}
