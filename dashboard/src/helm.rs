//! Reads Helm's record of a revision: a Secret with gzipped JSON in base64. Records are untrusted, since any
//! tenant can write one.

use std::io::Read as _;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use flate2::read::GzDecoder;
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};
use tokio::sync::Semaphore;

use crate::{
    api::{Api, Failure},
    object::Object as _,
    secret_filter::SecretFilter,
};

/// The field selector for Helm's Secrets.
pub const RECORDS: &str = "type=helm.sh/release.v1";
pub const MAX_OBJECTS: usize = 500;
const MAX_RECORD_BYTES: u64 = 32 << 20;
/// Values above this size are shown as JSON, because YAML's indentation can multiply their size.
const MAX_YAML_BYTES: usize = 64 << 10;
const MAX_DESCRIPTION_CHARS: usize = 2000;
const MAX_REVEALED_BYTES: usize = 1 << 20;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Release {
    chart: Chart,
    info: Info,
    config: Option<Box<RawValue>>,
    manifest: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Info {
    description: String,
    notes: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Chart {
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    version: String,
    app_version: String,
}

/// Fetches the Secret at `path`, and keeps only what `extract` returns.
pub async fn read<T: Send + 'static>(
    api: Api,
    path: String,
    extract: impl FnOnce(Release) -> T + Send + 'static,
) -> Result<T, Failure> {
    static DECODERS: Semaphore = Semaphore::const_new(2);
    let permit = DECODERS.acquire().await;
    let secret = api.get(&path).await?;
    let decoded = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        Release::decode(secret.text("data.release")).map(extract)
    });
    // The parser's own message is not used, because it could quote a secret value.
    let refusal = || {
        Failure::Refused(format!(
            "the record is damaged, or larger than {} MiB",
            MAX_RECORD_BYTES >> 20
        ))
    };
    decoded.await.ok().flatten().ok_or_else(refusal)
}

fn clip(text: &str) -> String {
    format!("{text:.253}")
}

/// Collects the strings and numbers at any depth.
fn scalars(value: Value, found: &mut Vec<Value>) {
    match value {
        Value::Array(items) => items.into_iter().for_each(|item| scalars(item, found)),
        Value::Object(fields) => fields.into_values().for_each(|field| scalars(field, found)),
        Value::String(_) | Value::Number(_) => found.push(value),
        Value::Null | Value::Bool(_) => {}
    }
}

impl Release {
    fn decode(data: &str) -> Option<Self> {
        let packed = BASE64_STANDARD.decode(BASE64_STANDARD.decode(data).ok()?).ok()?;
        let mut json = Vec::new();
        GzDecoder::new(&*packed)
            .take(MAX_RECORD_BYTES)
            .read_to_end(&mut json)
            .ok()?;
        serde_json::from_slice(&json).ok()
    }

    /// Returns the first [`MAX_OBJECTS`] documents of the manifest that have `word`. They are only shown, so
    /// one that does not parse is left out.
    fn documents(&self, word: &str) -> impl Iterator<Item = Value> {
        let texts = self
            .manifest
            .split("\n---")
            .filter(move |text| text.contains(word));
        texts
            .take(MAX_OBJECTS)
            .filter_map(|text| Some(skiff_formats::yaml::parse::<Value>(text.as_bytes()).ok()?.0))
    }

    /// Returns the filter for the release's values and for its Secrets, which may never have been created.
    fn secret_filter(&self) -> SecretFilter {
        let mut found = Vec::new();
        match self.config.as_deref().map(RawValue::get) {
            Some(values) if values.len() > MAX_REVEALED_BYTES => return SecretFilter::withholding(),
            Some(values) if let Ok(values) = values.parse() => scalars(values, &mut found),
            _ => {}
        }
        let numbered = found
            .into_iter()
            .enumerate()
            .map(|(index, value)| (index.to_string(), value));
        let mut secrets = Vec::from_iter(
            self.documents("Secret")
                .filter(|object| object["kind"] == "Secret"),
        );
        secrets.push(json!({"stringData": Value::from_iter(numbered)}));
        SecretFilter::new(&secrets)
    }

    /// Returns the columns of `helm history`. The description of a failed upgrade can quote any value.
    pub fn summary(self) -> Value {
        let description = self.secret_filter().apply(&self.info.description, &Value::Null);
        let Metadata {
            name,
            version,
            app_version,
        } = self.chart.metadata;
        json!({"chart": clip(&format!("{name}-{version}")), "appVersion": clip(&app_version),
            "description": format!("{description:.MAX_DESCRIPTION_CHARS$}")})
    }

    /// Returns references to the first [`MAX_OBJECTS`] objects of the manifest.
    pub fn objects(self) -> Value {
        // A template may write a name such as `2024` without quotes.
        let text = |field: &Value| match field {
            Value::Number(number) => Some(clip(&number.to_string())),
            _ => field.as_str().map(clip),
        };
        let reference = |object: Value| {
            let kind = text(&object["kind"]).filter(|kind| !kind.is_empty())?;
            let api_version = text(&object["apiVersion"]).unwrap_or_default();
            let name = text(&object["metadata"]["name"]).unwrap_or_default();
            Some(
                json!({"apiVersion": api_version, "kind": kind, "name": name, "namespace": text(&object["metadata"]["namespace"])}),
            )
        };
        self.documents("").filter_map(reference).collect()
    }

    /// Returns a part that may hold passwords.
    pub fn reveal(self, part: &str) -> String {
        let text = match (part, self.config) {
            ("Notes", _) => self.info.notes,
            ("Values", Some(values)) => {
                let json = Some(values.get()).filter(|json| json.len() <= MAX_YAML_BYTES);
                let yaml = json.and_then(|json| serde_saphyr::to_string(&json.parse::<Value>().ok()?).ok());
                yaml.unwrap_or_else(|| values.get().into())
            }
            _ => String::new(),
        };
        match text.len() {
            0 => "(none)".into(),
            1..MAX_REVEALED_BYTES => text,
            _ => "(too large; use helm get)".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, read::GzEncoder};

    use super::*;

    #[test]
    fn a_record_is_inflated_only_up_to_the_limit() {
        let decode = |length| {
            let json = format!(r#"{{"manifest": "{}"}}"#, "x".repeat(length));
            let mut packed = Vec::new();
            GzEncoder::new(json.as_bytes(), Compression::fast())
                .read_to_end(&mut packed)
                .unwrap();
            Release::decode(&BASE64_STANDARD.encode(BASE64_STANDARD.encode(packed)))
        };
        assert!(decode(1000).is_some() && decode(MAX_RECORD_BYTES as usize).is_none());
    }

    #[test]
    fn a_description_shows_none_of_the_values() {
        let record = json!({"config": {"db": [{"password": "hunter2", "pin": 73_519_024}]},
            "manifest": "---\nkind: Secret\nstringData: {generated: 12345678}",
            "info": {"description": "Upgrade failed: hunter2, {Value:73519024} and 12345678"}});
        let release: Release = serde_json::from_str(&record.to_string()).unwrap();
        assert_eq!(
            release.summary()["description"],
            "Upgrade failed: (hidden), {Value:(hidden)} and (hidden)"
        );
    }

    #[test]
    fn an_object_whose_name_looks_like_a_number_is_listed() {
        let manifest = "# no object\n---\napiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: 2024, version: 1.2}";
        let release: Release = serde_json::from_value(json!({"manifest": manifest})).unwrap();
        assert_eq!(
            release.objects(),
            json!([{"apiVersion": "v1", "kind": "Service", "name": "web", "namespace": "2024"}])
        );
    }
}
