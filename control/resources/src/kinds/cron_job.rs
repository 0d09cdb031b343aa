//! CronJob.

use serde_json::Value;

use crate::{
    Column, Strategy,
    print::{self, PLAIN},
};

pub(crate) struct CronJob;

impl Strategy for CronJob {
    fn columns(&self) -> &'static [Column] {
        PLAIN
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        print::plain(object)
    }
}
