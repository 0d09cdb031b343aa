//! The default pull policy of an image.

const MAX_REPOSITORY_BYTES: usize = 255;

/// Returns `Always` for a valid reference with the explicit or implied tag `latest`, and `IfNotPresent`
/// otherwise.
pub(super) fn default_for(image: &str) -> &'static str {
    if is_latest(image) && is_valid_latest(image) {
        "Always"
    } else {
        "IfNotPresent"
    }
}

pub(crate) fn is_latest(image: &str) -> bool {
    let last = image.rsplit('/').next().unwrap_or_default();
    let name = last.split('@').next().unwrap_or_default();
    name.split_once(':')
        .map_or(name == last, |(_, tag)| tag == "latest")
}

/// Whether a reference has the form `[REGISTRY/]REPOSITORY[:latest][@DIGEST]`, and is not an image ID.
pub(crate) fn is_valid_latest(image: &str) -> bool {
    let name = match image.split_once('@') {
        Some((name, digest)) if is_digest(digest) => name,
        _ => image,
    };
    let name = name.strip_suffix(":latest").unwrap_or(name);
    let repository = match name.split_once('/') {
        Some((registry, rest)) if is_registry(registry) => rest,
        _ => name,
    };
    !is_hex(image, 64) && repository.len() <= MAX_REPOSITORY_BYTES && repository.split('/').all(is_component)
}

fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_digest(digest: &str) -> bool {
    [("sha256:", 64), ("sha384:", 96), ("sha512:", 128)]
        .iter()
        .any(|(prefix, length)| {
            digest
                .strip_prefix(prefix)
                .is_some_and(|hex| is_hex(hex, *length))
        })
}

fn is_registry(registry: &str) -> bool {
    let host = match registry.rsplit_once(':') {
        Some((host, port)) if !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()) => host,
        _ => registry,
    };
    if let Some(address) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        return !address.is_empty() && address.bytes().all(|b| b.is_ascii_hexdigit() || b == b':');
    }
    host.split('.').all(|label| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    })
}

fn is_component(component: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |run: &str| matches!(run, "." | "_" | "__") || run.bytes().all(|b| b == b'-');
    component.starts_with(is_plain)
        && component.ends_with(is_plain)
        && component.split(is_plain).all(is_separator)
}
