//! Pruning: drops the fields that the schema does not declare, and decodes the metadata of the object and of
//! embedded ones.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};

use super::{Kind, Node, Structural};
use crate::{PatchError, StrictError, Type, decode::MAX_STRICT_ERRORS};

impl Structural {
    /// Drops unknown fields, and nulls that are neither nullable nor defaulted. Returns the unknown fields.
    ///
    /// # Errors
    /// `BadRequest` for metadata of the wrong type.
    pub fn prune(&self, object: &mut Value) -> Result<Vec<StrictError>, PatchError> {
        self.root.prune(object)
    }

    /// As [`Self::prune`], for the configuration of a server-side apply. It keeps the nulls that validation
    /// will refuse, and does not return unknown fields of objects that declare no properties or lie inside
    /// one that preserves unknown fields.
    ///
    /// # Errors
    /// As [`Self::prune`].
    pub fn prune_applied(&self, object: &mut Value) -> Result<Vec<StrictError>, PatchError> {
        let mut pruner = Pruner {
            is_apply: true,
            ..Pruner::default()
        };
        pruner.visit(object, Some(&self.root), false)?;
        Ok(pruner.unknown)
    }
}

impl Node {
    /// As [`Structural::prune`], for a value of this schema.
    ///
    /// # Errors
    /// `BadRequest` for metadata of the wrong type.
    pub fn prune(&self, value: &mut Value) -> Result<Vec<StrictError>, PatchError> {
        let mut pruner = Pruner::default();
        pruner.visit(value, Some(self), false)?;
        Ok(pruner.unknown)
    }
}

#[derive(Default)]
struct Pruner {
    path: String,
    unknown: Vec<StrictError>,
    is_apply: bool,
    /// Unknown fields here are dropped without a report, except in metadata, which has a schema of its own.
    is_quiet: bool,
}

impl Pruner {
    /// `preserve`: the enclosing list preserves unknown fields, which extends to its items.
    fn visit(&mut self, value: &mut Value, schema: Option<&Node>, preserve: bool) -> Result<(), PatchError> {
        let preserve = preserve || schema.is_some_and(|schema| schema.preserve_unknown);
        match value {
            Value::Object(members) => self.visit_object(members, schema, preserve)?,
            Value::Array(items) => {
                let schema = schema.and_then(|schema| schema.items.as_deref());
                let parent = self.path.len();
                for (index, item) in items.iter_mut().enumerate() {
                    // Writing into a string does not fail.
                    let _ = write!(self.path, "[{index}]");
                    self.visit(item, schema, preserve)?;
                    self.path.truncate(parent);
                }
            }
            // Go reads an integer past int64 as a float.
            Value::Number(number) if number.is_u64() && !number.is_i64() => *value = json!(number.as_f64()),
            // Go writes 2.0 as 2, so that it is an integer once stored.
            Value::Number(number) => {
                if let Some(float) = number
                    .as_f64()
                    .filter(|f| number.is_f64() && f.fract() == 0.0 && f.abs() < 2f64.powi(53))
                {
                    *value = json!(float as i64);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn visit_object(
        &mut self,
        members: &mut Map<String, Value>,
        schema: Option<&Node>,
        preserve: bool,
    ) -> Result<(), PatchError> {
        let embedded = schema.is_some_and(|schema| schema.embedded);
        let parent = self.path.len();
        let mut dropped = Vec::new();
        let was_quiet = self.is_quiet;
        let is_free_form =
            schema.is_none_or(|schema| schema.properties.is_empty() && schema.additional.is_none());
        self.is_quiet |= self.is_apply && (preserve || is_free_form);
        for (name, member) in members.iter_mut() {
            if parent > 0 {
                self.path.push('.');
            }
            self.path.push_str(name);
            match schema.and_then(|schema| schema.member(name)) {
                // An applied null is owned, so the object's own metadata is decoded after the merge.
                _ if self.is_apply && parent == 0 && name == "metadata" && member.is_object() => {}
                _ if embedded && name == "metadata" => self.decode_metadata(member)?,
                _ if embedded && (name == "apiVersion" || name == "kind") => {}
                Some(schema) if member.is_null() && self.drops_null(schema) => dropped.push(name.clone()),
                None if !preserve => {
                    if !self.is_quiet {
                        self.report(self.path.clone());
                    }
                    dropped.push(name.clone());
                }
                schema => self.visit(member, schema, schema.is_none())?,
            }
            self.path.truncate(parent);
        }
        self.is_quiet = was_quiet;
        for name in dropped {
            members.remove(&name);
        }
        Ok(())
    }

    fn drops_null(&self, schema: &Node) -> bool {
        let has_type = schema.kind != Kind::Any || schema.int_or_string;
        !(schema.nullable || schema.default.is_some() || (self.is_apply && has_type))
    }

    fn decode_metadata(&mut self, metadata: &mut Value) -> Result<(), PatchError> {
        if metadata.is_null() {
            *metadata = json!({});
        }
        for StrictError(text) in crate::prune(metadata, Type::object_meta())? {
            if let Some(field) = text
                .strip_prefix("unknown field \"")
                .and_then(|rest| rest.strip_suffix('"'))
            {
                self.report(format!("{}.{field}", self.path));
            }
        }
        // The object's own metadata is put into canonical form when it is written.
        if self.path != "metadata" {
            crate::canonicalize(metadata, Type::object_meta());
        }
        Ok(())
    }

    fn report(&mut self, path: String) {
        if self.unknown.len() < MAX_STRICT_ERRORS {
            self.unknown
                .push(StrictError(format!("unknown field \"{path}\"")));
        }
    }
}
