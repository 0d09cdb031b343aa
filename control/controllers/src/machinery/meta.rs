//! Parses an object's metadata without the rest of its JSON.

use std::{borrow::Cow, fmt, ops::Range};

use serde::{
    Deserialize, Deserializer as _,
    de::{IgnoredAny, MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// The metadata fields that matter for objects of any kind.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
pub struct Meta<'a> {
    #[serde(borrow)]
    pub namespace: Cow<'a, str>,
    #[serde(borrow)]
    pub name: Cow<'a, str>,
    #[serde(borrow)]
    pub uid: Cow<'a, str>,
    #[serde(borrow)]
    resource_version: Cow<'a, str>,
    deletion_timestamp: Option<IgnoredAny>,
    #[serde(borrow)]
    pub owner_references: Vec<OwnerReference<'a>>,
    pub finalizers: Vec<String>,
    #[serde(borrow)]
    managed_fields: Option<&'a RawValue>,
}

/// An owner reference that borrows its text.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnerReference<'a> {
    #[serde(borrow)]
    pub api_version: Cow<'a, str>,
    #[serde(borrow)]
    pub kind: Cow<'a, str>,
    #[serde(borrow)]
    pub name: Cow<'a, str>,
    #[serde(borrow)]
    pub uid: Cow<'a, str>,
    pub block_owner_deletion: Option<bool>,
}

impl<'a> Meta<'a> {
    /// Parses the metadata of an object, and stops there. In the store's bytes, nearly everything else comes
    /// after it.
    pub fn parse(json: &'a [u8]) -> Result<Self, serde_json::Error> {
        let mut metadata = None;
        let whole = serde_json::Deserializer::from_slice(json).deserialize_map(Search(&mut metadata));
        // The parser reports the unread rest as an error.
        metadata.map_or_else(|| whole.map(|()| Self::default()), Ok)
    }

    /// Returns the byte range of the value of `managedFields` in `json`, from which `self` was parsed.
    pub fn managed_fields_in(&self, json: &[u8]) -> Option<Range<usize>> {
        let text = self.managed_fields?.get();
        let start = text.as_ptr().addr() - json.as_ptr().addr();
        Some(start..start + text.len())
    }

    /// Returns the `resourceVersion`, which is a number in this store, or 0 if there is none.
    pub fn revision(&self) -> u64 {
        self.resource_version.parse().unwrap_or_default()
    }

    /// Whether its deletion has begun.
    pub fn is_terminating(&self) -> bool {
        self.deletion_timestamp.is_some()
    }
}

/// A member's name, borrowed where it can be.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// Reads the members of an object up to its metadata.
struct Search<'s, 'a>(&'s mut Option<Meta<'a>>);

impl<'a> Visitor<'a> for Search<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut members: M) -> Result<(), M::Error> {
        while let Some(Name(name)) = members.next_key()? {
            if name == "metadata" {
                *self.0 = Some(members.next_value()?);
                break;
            }
            members.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_found_wherever_it_is() {
        let name = |json: &str| Meta::parse(json.as_bytes()).map(|meta| meta.name.into_owned());
        assert_eq!(
            name(
                r#"{"kind":"A","metadata":{"name":"a","labels":{"b":"c"}},"spec":{"metadata":{"name":"b"}}}"#
            )
            .unwrap(),
            "a"
        );
        assert_eq!(
            name(r#"{"data":{"metadata":"x"},"metadata":{"name":"a"}}"#).unwrap(),
            "a"
        );
        assert_eq!(name(r#"{"kind":"A"}"#).unwrap(), "");
        assert!(name(r#"{"kind":"A","metadata":{"name":"#).is_err());
        assert!(name(r#"{"kind":"A""#).is_err());
        assert!(name("[]").is_err());
    }
}
