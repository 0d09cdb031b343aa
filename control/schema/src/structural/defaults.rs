//! Defaulting, on every write and every read from the store.

use serde_json::Value;

use super::Node;

/// The most bytes of JSON that defaults may add, because more could not be stored. Each item of a list gets
/// its own copy of the defaults.
const MAX_ADDED: usize = 3 << 20;

/// The error for defaults that would make an object too large to store.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the object is too large once its defaults are filled in")]
pub struct DefaultsTooLarge;

impl Node {
    /// Fills in the defaults of absent properties and of nulls that are not nullable, top down.
    ///
    /// # Errors
    /// As soon as the defaults exceed the size limit of an object. `value` then has only some of them.
    pub fn apply_defaults(&self, value: &mut Value) -> Result<(), DefaultsTooLarge> {
        self.fill(value, &mut { MAX_ADDED })
    }

    fn fill(&self, value: &mut Value, room: &mut usize) -> Result<(), DefaultsTooLarge> {
        let mut take = |bytes| {
            *room = room.checked_sub(bytes).ok_or(DefaultsTooLarge)?;
            Ok(())
        };
        if value.is_null()
            && !self.nullable
            && let Some(default) = &self.default
        {
            take(least_size(default))?;
            value.clone_from(default);
        }
        match value {
            Value::Object(members) => {
                for (name, schema) in &self.properties {
                    if let Some(default) = &schema.default
                        && !members.contains_key(&**name)
                    {
                        take(member_size(name, default))?;
                        members.insert(name.to_string(), (**default).clone());
                    }
                }
                for (name, member) in members {
                    if let Some(schema) = self.member(name) {
                        schema.fill(member, room)?;
                    }
                }
            }
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().try_for_each(|item| schema.fill(item, room))?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns a lower bound of a value's size as JSON.
fn least_size(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 2,
        Value::Array(items) => 1 + items.iter().map(|item| 1 + least_size(item)).sum::<usize>(),
        Value::Object(members) => {
            let sizes = members.iter().map(|(name, value)| member_size(name, value));
            1 + sizes.sum::<usize>()
        }
        _ => 1,
    }
}

fn member_size(name: &str, value: &Value) -> usize {
    name.len() + r#""":,"#.len() + least_size(value)
}
