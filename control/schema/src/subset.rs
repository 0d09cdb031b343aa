//! The published types without some of their fields, as an earlier version of Kubernetes has them.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{
    Type,
    facts::{self, Field, List, Map, Shape, Struct},
};

/// Copies of the types that lack a field, themselves or at any depth.
#[derive(Debug)]
pub struct Subset {
    copies: BTreeMap<&'static str, &'static Struct>,
}

impl Subset {
    /// The types with all their fields.
    pub const ALL: &Self = &Self {
        copies: BTreeMap::new(),
    };

    /// Returns the types without the fields for which `is_absent` holds. It gets a [`Type::name`] and the
    /// name of a field.
    ///
    /// The copies are never freed, like the tables that they come from, so make each subset only once.
    pub fn without(is_absent: impl Fn(&str, &str) -> bool) -> Self {
        let mut copier = Copier {
            is_absent: &is_absent,
            visited: BTreeMap::new(),
        };
        for (_, _, of) in facts::kinds() {
            copier.object(of);
        }
        let visited = copier.visited.into_iter();
        Self {
            copies: visited.filter_map(|(name, copy)| Some((name, copy?))).collect(),
        }
    }

    /// Returns a type as this subset has it. Decoding and patches with that type treat the absent fields as
    /// unknown.
    pub fn restrict(&self, ty: Type) -> Type {
        Type(self.copies.get(ty.0.name).copied().unwrap_or(ty.0))
    }

    pub(crate) fn named(&self, name: &str) -> Option<&'static Struct> {
        self.copies.get(name).copied().or_else(|| facts::named(name))
    }

    /// Removes the absent fields from an object.
    pub fn retain(&self, object: &mut Value, ty: Type) {
        self.retain_in(object, Shape::Object(ty.0));
    }

    fn retain_in(&self, value: &mut Value, shape: Shape) {
        match (shape, value) {
            (Shape::Object(of) | Shape::Granular(of), Value::Object(members)) => {
                let Some(copy) = self.copies.get(of.name) else {
                    return;
                };
                members.retain(|name, member| {
                    let Some(field) = copy.field(name) else {
                        return false;
                    };
                    self.retain_in(member, field.shape);
                    true
                });
            }
            (Shape::List(list), Value::Array(items)) => {
                for item in items {
                    self.retain_in(item, list.items);
                }
            }
            (Shape::Map(map), Value::Object(members)) => {
                for member in members.values_mut() {
                    self.retain_in(member, map.values);
                }
            }
            _ => {}
        }
    }
}

/// Builds a [`Subset`]. Its methods return `None` for what needs no copy.
struct Copier<'a> {
    is_absent: &'a dyn Fn(&str, &str) -> bool,
    visited: BTreeMap<&'static str, Option<&'static Struct>>,
}

impl Copier<'_> {
    fn object(&mut self, of: &'static Struct) -> Option<&'static Struct> {
        if let Some(copy) = self.visited.get(of.name) {
            return *copy;
        }
        // The schema of a CRD contains its own type, and this entry ends that recursion.
        self.visited.insert(of.name, None);
        let mut fields = Vec::new();
        let mut has_copies = false;
        for field in of.fields {
            if !(self.is_absent)(Type(of).name(), field.name) {
                let copy = self.shape(field.shape);
                has_copies |= copy.is_some();
                let shape = copy.unwrap_or(field.shape);
                fields.push(Field { shape, ..*field });
            }
        }
        if !has_copies && fields.len() == of.fields.len() {
            return None;
        }
        let fields = fields.leak();
        let copy: &Struct = Box::leak(Box::new(Struct { fields, ..*of }));
        self.visited.insert(of.name, Some(copy));
        Some(copy)
    }

    fn shape(&mut self, shape: Shape) -> Option<Shape> {
        Some(match shape {
            Shape::Object(of) => Shape::Object(self.object(of)?),
            Shape::Granular(of) => Shape::Granular(self.object(of)?),
            Shape::List(list) => {
                let items = self.shape(list.items)?;
                Shape::List(Box::leak(Box::new(List { items, ..*list })))
            }
            Shape::Map(map) => {
                let values = self.shape(map.values)?;
                Shape::Map(Box::leak(Box::new(Map { values, ..*map })))
            }
            _ => return None,
        })
    }
}
