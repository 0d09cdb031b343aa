//! A limit on the work of patches that visit the same large value again and again.

use serde_json::Value;

use crate::PatchError;

/// Roughly the bytes of memory that repeated steps of one patch may touch.
const LIMIT: usize = 1 << 30;
/// The cost of hashing, cloning or walking one value, in the unit of [`LIMIT`].
const VISIT: usize = 1 << 10;

/// The work that a patch has caused beyond reading itself and the object once.
#[derive(Default)]
pub(super) struct Budget(usize);

impl Budget {
    /// Charges for walking all of `value`.
    pub(super) fn visit(&mut self, value: &Value) -> Result<(), PatchError> {
        self.spend(VISIT)?;
        match value {
            Value::String(text) => self.spend(text.len()),
            Value::Array(items) => items.iter().try_for_each(|item| self.visit(item)),
            Value::Object(members) => members.iter().try_for_each(|(name, member)| {
                self.spend(name.len())?;
                self.visit(member)
            }),
            _ => Ok(()),
        }
    }

    /// Charges for shifting items of a list.
    pub(super) fn shift(&mut self, items: usize) -> Result<(), PatchError> {
        self.spend(items * size_of::<Value>())
    }

    fn spend(&mut self, cost: usize) -> Result<(), PatchError> {
        self.0 += cost;
        if self.0 > LIMIT {
            return Err(PatchError::Invalid(
                "the patch changes the same large value too many times: combine the changes, or replace the value".into(),
            ));
        }
        Ok(())
    }
}
