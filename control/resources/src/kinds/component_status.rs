//! ComponentStatus, which the API server computes for each request.

use serde_json::Value;

use crate::{
    Column, Strategy,
    print::{NAME, column},
    value::{list, text},
};

pub(crate) struct ComponentStatus;

impl Strategy for ComponentStatus {
    fn columns(&self) -> &'static [Column] {
        const {
            &[
                NAME,
                column("Status", "string", "Healthy or Unhealthy."),
                column("Message", "string", "The result of the health check."),
                column("Error", "string", "The error of the health check."),
            ]
        }
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let condition = list(object, "conditions").first().unwrap_or(&Value::Null);
        let is_healthy = condition["status"] == "True";
        vec![
            if is_healthy { "Healthy" } else { "Unhealthy" }.into(),
            text(condition, "message").into(),
            text(condition, "error").into(),
        ]
    }
}
