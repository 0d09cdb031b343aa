//! Defaulting, on every write and every read from the store.

use serde_json::Value;

use super::Node;

impl Node {
    /// Fills in the defaults of absent properties and of nulls that are not nullable, top down.
    pub fn apply_defaults(&self, value: &mut Value) {
        if let (Value::Null, false, Some(default)) = (&*value, self.nullable, &self.default) {
            value.clone_from(default);
        }
        match value {
            Value::Object(members) => {
                for (name, schema) in &self.properties {
                    if let Some(default) = &schema.default
                        && !members.contains_key(&**name)
                    {
                        members.insert(name.to_string(), (**default).clone());
                    }
                }
                for (name, member) in members {
                    if let Some(schema) = self.member(name) {
                        schema.apply_defaults(member);
                    }
                }
            }
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.apply_defaults(item));
                }
            }
            _ => {}
        }
    }
}
