//! Secret.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;

use super::config_map::{Form, check_immutable, files};

use crate::{
    Column, Part, Strategy,
    print::{AGE, NAME, column},
    validate::{
        Errors, MAX_DATA, Path,
        meta::{self as metadata, Scope},
        names,
    },
    value::{entries, get, make_object, remove, set_default_text, text},
};

pub(crate) struct Secret;

impl Strategy for Secret {
    fn default(&self, object: &mut Value) {
        set_default_text(object, "type", "Opaque");
        // `stringData` is a write-only form of `data`.
        let plain = remove(object, "stringData").unwrap_or_default();
        let encoded: Vec<(String, Value)> = entries(&plain, "")
            .map(|(key, text)| {
                let text = text.as_str().unwrap_or_default();
                (key.to_owned(), STANDARD.encode(text).into())
            })
            .collect();
        if !encoded.is_empty()
            && let Some(data) = make_object(object, "data")
        {
            data.extend(encoded);
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        let size = files(errors, object, "data", Form::Base64);
        if size > MAX_DATA {
            errors.too_long(&Path::root("data"), MAX_DATA);
        }
        required_content(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        errors.immutable_field("type", new, old);
        check_immutable(errors, new, old, &["data"]);
        errors.append(self.validate(new));
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let is_tls = text(object, "type") == "kubernetes.io/tls";
        Vec::from_iter(is_tls.then(|| key_pair_warning(&object["data"])).flatten())
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        (path == "type").then(|| text(object, path).to_owned())
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Type", "string", "What the data is for."),
            column("Data", "string", "Number of entries."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![
            text(object, "type").into(),
            entries(object, "data").count().into(),
        ]
    }
}

/// Validates the required content of the known Secret types.
fn required_content(errors: &mut Errors, object: &Value) {
    let data = Path::root("data");
    let has = |key: &str| get(object, "data").is_some_and(|d| d.get(key).is_some());
    let need = |errors: &mut Errors, keys: &[&str]| {
        for key in keys.iter().filter(|k| !has(k)) {
            errors.required(&data.key(key), "");
        }
    };
    match text(object, "type") {
        "kubernetes.io/service-account-token" => {
            const ANNOTATION: &str = "kubernetes.io/service-account.name";
            let account = get(object, "metadata.annotations")
                .and_then(|a| a.get(ANNOTATION))
                .and_then(Value::as_str)
                .unwrap_or_default();
            if account.is_empty() {
                errors.required(&Path::root("metadata.annotations").key(ANNOTATION), "");
            }
        }
        "kubernetes.io/dockercfg" => json_entry(errors, object, ".dockercfg"),
        "kubernetes.io/dockerconfigjson" => json_entry(errors, object, ".dockerconfigjson"),
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            need(errors, &["username", "password"]);
        }
        "kubernetes.io/ssh-auth" if text(object, "data.ssh-privatekey").is_empty() => {
            errors.required(&data.key("ssh-privatekey"), "")
        }
        "kubernetes.io/tls" => need(errors, &["tls.crt", "tls.key"]),
        _ => {}
    }
}

fn json_entry(errors: &mut Errors, object: &Value, key: &str) {
    let data = Path::root("data");
    let Some(text) = get(object, "data")
        .and_then(|d| d.get(key))
        .and_then(Value::as_str)
    else {
        errors.required(&data.key(key), "");
        return;
    };
    let parses = STANDARD.decode(text).is_ok_and(|bytes| {
        serde_json::from_slice::<&serde_json::value::RawValue>(&bytes)
            .is_ok_and(|json| json.get().starts_with('{') || json.get() == "null")
    });
    if !parses {
        // The value is secret: it stays out of the message.
        errors.invalid(
            &data.key(key),
            "<secret contents redacted>",
            "invalid character in JSON",
        );
    }
}

/// Returns the first fault in the PEM blocks of a TLS Secret. Does not check that the key fits the
/// certificate.
fn key_pair_warning(data: &Value) -> Option<String> {
    const SWITCHED: &str = "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have been switched";
    // Data that does not decode has no blocks, which is reported below.
    let [certificates, keys] = ["tls.crt", "tls.key"].map(|key| {
        let bytes = STANDARD.decode(text(&data[key], "")).unwrap_or_default();
        pem::parse_many(bytes).unwrap_or_default()
    });
    let is_certificate = |block: &pem::Pem| block.tag() == "CERTIFICATE";
    let is_key = |block: &pem::Pem| block.tag().ends_with("PRIVATE KEY");
    let skipped = |wanted: &str, blocks: &[pem::Pem]| {
        let tags = blocks.iter().map(pem::Pem::tag).collect::<Vec<_>>().join(" ");
        format!("tls: failed to find {wanted} after skipping PEM blocks of the following types: [{tags}]")
    };
    let Some(leaf) = certificates.iter().find(|block| is_certificate(block)) else {
        return Some(match &certificates[..] {
            [] => "tls: failed to find any PEM data in certificate input".into(),
            [only] if is_key(only) => SWITCHED.into(),
            all => skipped("\"CERTIFICATE\" PEM block in certificate input", all),
        });
    };
    Some(match &keys[..] {
        [] => "tls: failed to find any PEM data in key input".into(),
        [only] if is_certificate(only) => {
            "tls: found a certificate rather than a key in the PEM for the private key".into()
        }
        all if !all.iter().any(is_key) => {
            skipped("PEM block with type ending in \"PRIVATE KEY\" in key input", all)
        }
        _ if x509_parser::parse_x509_certificate(leaf.contents()).is_err() => {
            "x509: malformed certificate".into()
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_immutable_secret_keeps_its_data_and_stays_immutable() {
        let old = json!({"metadata": {"name": "s", "namespace": "n", "resourceVersion": "1"}, "type": "Opaque",
            "immutable": true, "data": {"a": "eA=="}});
        for (field, value) in [("data", json!({"a": "eQ=="})), ("immutable", json!(false))] {
            let mut new = old.clone();
            new[field] = value;
            let mut errors = Errors::new();
            Secret.check_update(&mut errors, Part::Main, &new, &old);
            let fields: Vec<String> = errors.into_vec().into_iter().map(|error| error.field).collect();
            assert_eq!(fields, [field]);
        }
    }
}
