//! Kinds that are never stored: access reviews, token reviews and bindings.

use serde_json::Value;

use crate::{
    Column, Strategy,
    print::{self, PLAIN},
};

/// A request in the form of an object.
pub(crate) struct VirtualKind;

impl Strategy for VirtualKind {
    fn columns(&self) -> &'static [Column] {
        PLAIN
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        print::plain(object)
    }
}
