//! Reading API objects as JSON. A missing or mistyped field reads as empty, so no object can break a page.

use jiff::Timestamp;
use serde_json::Value;
use skiff_formats::quantity::Quantity;

/// Field access by dotted path.
pub trait Object {
    /// Returns the field at `path`, or null.
    fn at(&self, path: &str) -> &Value;

    /// Reads a string.
    fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    /// Reads an integer.
    fn int(&self, path: &str) -> i64 {
        self.at(path).as_i64().unwrap_or_default()
    }

    /// Whether the field is `true`.
    fn is(&self, path: &str) -> bool {
        self.at(path) == true
    }

    /// Reads an array.
    fn items(&self, path: &str) -> &[Value] {
        self.at(path).as_array().map_or(&[], Vec::as_slice)
    }

    /// Reads a map.
    fn entries(&self, path: &str) -> impl Iterator<Item = (&String, &Value)> {
        self.at(path).as_object().into_iter().flatten()
    }

    /// Reads an RFC 3339 timestamp.
    fn time(&self, path: &str) -> Option<Timestamp> {
        self.at(path).as_str()?.parse().ok()
    }

    /// Reads a quantity in base units: cores or bytes.
    fn quantity(&self, path: &str) -> f64 {
        Quantity::from_value(self.at(path)).map_or(0.0, |quantity| quantity.ratio(Quantity::units(1)))
    }

    /// Returns the object's name.
    fn name(&self) -> &str {
        self.text("metadata.name")
    }

    /// Returns the object's namespace, which is empty for a cluster-scoped object.
    fn namespace(&self) -> &str {
        self.text("metadata.namespace")
    }

    /// Returns the object's UID.
    fn uid(&self) -> &str {
        self.text("metadata.uid")
    }

    /// Returns `namespace/name`.
    fn key(&self) -> String {
        format!("{}/{}", self.namespace(), self.name())
    }

    /// Whether the object has a deletion timestamp.
    fn is_deleting(&self) -> bool {
        !self.at("metadata.deletionTimestamp").is_null()
    }

    /// Returns the owner reference of the controller.
    fn controller(&self) -> Option<&Value> {
        let owners = self.items("metadata.ownerReferences");
        owners.iter().find(|owner| owner.is("controller"))
    }
}

impl Object for Value {
    fn at(&self, path: &str) -> &Value {
        skiff_formats::json::get(self, path).unwrap_or(&Value::Null)
    }
}

/// Returns a string as it is, null as nothing and anything else as JSON.
pub fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Whether a field or a column of this name has sentences of a server or a controller.
pub fn is_message(name: &str) -> bool {
    let name = name.to_lowercase();
    name == "note" || name.ends_with("message") || name.ends_with("error")
}

/// Returns the fields at any depth in which servers and controllers write sentences.
pub fn messages(value: &mut Value) -> Vec<&mut String> {
    let mut found = Vec::new();
    match value {
        Value::Array(items) => found.extend(items.iter_mut().flat_map(messages)),
        Value::Object(fields) => {
            for (name, field) in fields {
                if !field.is_string() {
                    found.extend(messages(field));
                } else if let Value::String(text) = field
                    && is_message(name)
                {
                    found.push(text);
                }
            }
        }
        _ => {}
    }
    found
}
