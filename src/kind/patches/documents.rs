//! Applies the patches for kubeadm in their order, so that a later one overrides an earlier one. Source:
//! `pkg/internal/patch` of kind 0.33.

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The fields that hold the flags of a program. They are maps, and since kubeadm's v1beta4 lists.
const FLAGS: [&str; 2] = ["extraArgs", "kubeletExtraArgs"];
/// Bounds the nesting that the path of an operation creates.
const MAX_DEPTH: usize = 32;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JsonPatch {
    #[serde(default, rename = "group")]
    _group: String,
    #[serde(default, rename = "version")]
    _version: String,
    kind: String,
    patch: String,
}

/// The fields that patches have set, by the kind of their document. Flags are maps, in which a repeated flag
/// has a list. The version of a patch plays no part.
#[derive(Clone, Default)]
pub struct Documents {
    pub kinds: Value,
    /// The paths of the operations that were not carried out.
    pub skipped: Vec<String>,
}

impl Documents {
    /// Returns these documents with further patches.
    pub fn patched(mut self, merges: &[String], json_patches: &[JsonPatch]) -> Result<Self> {
        for text in merges {
            self.merge(text).context("kubeadmConfigPatches")?;
        }
        for patch in json_patches {
            self.json_patch(patch).context("kubeadmConfigPatchesJSON6902")?;
        }
        Ok(self)
    }

    fn merge(&mut self, text: &str) -> Result<()> {
        for document in skiff_formats::yaml::parse_all(text.as_bytes())?.0 {
            let kind = document["kind"].as_str().context("a patch has no kind")?;
            let target = &mut self.kinds[kind];
            merge(target, kind, &document)?;
            if let Some(fields) = target.as_object_mut() {
                fields.retain(|key, _| !["kind", "apiVersion", "metadata"].contains(&key.as_str()));
            }
        }
        Ok(())
    }

    fn json_patch(&mut self, patch: &JsonPatch) -> Result<()> {
        for document in skiff_formats::yaml::parse_all(patch.patch.as_bytes())?.0 {
            for operation in document.as_array().context("a patch is not a list")? {
                let pointer = operation["path"].as_str().context("an operation has no path")?;
                let mut path = vec![patch.kind.as_str()];
                path.extend(pointer.split('/').skip(1));
                if path.len() > MAX_DEPTH {
                    bail!("the path of an operation has more than {MAX_DEPTH} parts");
                }
                self.operate(operation["op"].as_str(), &path, &operation["value"])?;
            }
        }
        Ok(())
    }

    fn operate(&mut self, operation: Option<&str>, path: &[&str], value: &Value) -> Result<()> {
        let is_index = |part: &&str| *part == "-" || part.parse::<usize>().is_ok();
        match (operation, path) {
            (Some("add"), [list @ .., last]) if is_index(last) && !list.iter().any(is_index) => {
                let key = list.last().copied().unwrap_or_default();
                match self.place(list) {
                    Value::Array(items) => items.push(value.clone()),
                    place => merge(place, key, &json!([value]))?,
                }
            }
            // The lists of kind's own documents are not known here, so neither is the item at an index.
            _ if path.iter().any(is_index) => self.skipped.push(path.join(".")),
            (Some("add" | "replace" | "remove"), [.., key]) => {
                let place = self.place(path);
                *place = Value::Null;
                merge(place, key, value)?;
            }
            _ => self.skipped.push(path.join(".")),
        }
        Ok(())
    }

    /// Returns the value at a path of a JSON pointer, and creates the objects above it.
    fn place(&mut self, path: &[&str]) -> &mut Value {
        path.iter().fold(&mut self.kinds, |parent, key| {
            child(parent, &key.replace("~1", "/").replace("~0", "~"))
        })
    }
}

fn child<'a>(parent: &'a mut Value, key: &str) -> &'a mut Value {
    if !parent.is_object() {
        *parent = json!({});
    }
    &mut parent[key]
}

/// Merges a patch into the field `key`. Unlike in a plain merge patch, lists of flags and of names add up.
fn merge(target: &mut Value, key: &str, patch: &Value) -> Result<()> {
    match (&mut *target, patch) {
        (_, Value::Array(flags)) if FLAGS.contains(&key) => merge(target, key, &flag_map(key, flags)?)?,
        (Value::Array(names), Value::Array(more)) if key == "certSANs" => names.extend_from_slice(more),
        (_, Value::Object(fields)) => {
            if !target.is_object() {
                *target = json!({});
            }
            for (key, value) in fields {
                merge(child(target, key), key, value)?;
            }
        }
        _ => *target = patch.clone(),
    }
    Ok(())
}

fn flag_map(key: &str, flags: &[Value]) -> Result<Value> {
    let mut map = Map::new();
    for flag in flags {
        let name = flag["name"].as_str();
        let name = name.with_context(|| format!("{key} has an item without a name"))?;
        if let Value::Array(values) = map.entry(name).or_insert(json!([])) {
            values.push(flag.get("value").cloned().unwrap_or(json!("")));
        }
    }
    Ok(map.into())
}
