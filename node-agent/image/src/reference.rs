//! Parses image references into oci-spec's type.
//!
//! oci-spec's own parser is a regular expression with Unicode classes, which takes 6 MiB for each thread that
//! uses it. A test keeps the two in agreement.

use oci_spec::distribution::{ParseError, Reference};

const DEFAULT_REGISTRY: &str = "docker.io";
const MAX_REPOSITORY_BYTES: usize = 255;
const MAX_TAG_LENGTH: usize = 128;

/// Parses `[REGISTRY/]REPOSITORY[:TAG][@DIGEST]`, and fills in the default registry and tag.
pub(crate) fn parse(text: &str) -> Result<Reference, ParseError> {
    if text.is_empty() {
        return Err(ParseError::NameEmpty);
    }
    let (rest, digest) = text
        .split_once('@')
        .map_or((text, None), |(rest, digest)| (rest, Some(digest)));
    let (name, tag) = match rest.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (rest, None),
    };
    let first = name.split_once('/');
    let is_name = is_path(name) || first.is_some_and(|(host, path)| is_host(host) && is_path(path));
    if !is_name || !tag.is_none_or(is_tag) {
        return Err(ParseError::ReferenceInvalidFormat);
    }
    let (registry, path) = match first {
        Some(("index.docker.io", path)) => (DEFAULT_REGISTRY, path),
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => (DEFAULT_REGISTRY, name),
    };
    let repository = if registry == DEFAULT_REGISTRY && !path.contains('/') {
        format!("library/{path}")
    } else {
        path.to_owned()
    };
    if repository.len() > MAX_REPOSITORY_BYTES {
        return Err(ParseError::NameTooLong);
    }
    let registry = registry.to_owned();
    Ok(match (tag, digest.map(check_digest).transpose()?) {
        (Some(tag), Some(digest)) => Reference::with_tag_and_digest(registry, repository, tag.into(), digest),
        (None, Some(digest)) => Reference::with_digest(registry, repository, digest),
        (tag, None) => Reference::with_tag(registry, repository, tag.unwrap_or("latest").into()),
    })
}

fn is_host(text: &str) -> bool {
    let (name, port) = text.split_once(':').unwrap_or((text, "0"));
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
        !label.is_empty() && label.trim_matches('-') == label && label.chars().all(is_allowed)
    };
    name.split('.').all(is_label) && !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit())
}

/// Each component has lowercase letters and digits, with `.`, `_`, `__` or dashes between them.
fn is_path(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
    text.split('/').all(|component| {
        component.starts_with(is_plain)
            && component.ends_with(is_plain)
            && component.split(is_plain).all(is_separator)
    })
}

fn is_tag(text: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    text.starts_with(is_word)
        && text.chars().count() <= MAX_TAG_LENGTH
        && text.chars().all(|c| is_word(c) || c == '.' || c == '-')
}

fn check_digest(digest: &str) -> Result<String, ParseError> {
    let is_hex = |hex: &str| hex.len() >= 32 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parts = digest.split_once(':').filter(|(_, hex)| is_hex(hex));
    let (algorithm, hex) = parts.ok_or(ParseError::ReferenceInvalidFormat)?;
    match (algorithm, hex.len()) {
        ("sha256", 64) | ("sha384", 96) | ("sha512", 128) => Ok(digest.to_owned()),
        ("sha256" | "sha384" | "sha512", _) => Err(ParseError::DigestInvalidLength),
        _ => Err(ParseError::DigestUnsupported),
    }
}

/// An image on Docker Hub, whose name and address only the parser of references knows.
pub(crate) fn docker_hub() -> &'static Reference {
    static HUB: std::sync::LazyLock<Reference> =
        std::sync::LazyLock::new(|| parse("name").expect("a valid reference"));
    &HUB
}

/// Returns the host that serves an image. For Docker Hub it is the one that Docker documents for firewalls.
pub(crate) fn serving_host(reference: &Reference) -> String {
    let hub = docker_hub().registry();
    if canonical_host(reference.registry()) == hub {
        return format!("registry-1.{hub}");
    }
    reference.registry().to_owned()
}

/// Returns the host in lower case, and for each of Docker Hub's host names the one that image names use.
pub(crate) fn canonical_host(host: &str) -> String {
    let host = host.to_lowercase();
    let hub = docker_hub().registry();
    match host.strip_suffix(hub) {
        Some("index." | "registry-1.") => hub.to_owned(),
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

    use super::*;

    #[test]
    fn docker_hub_is_asked_at_its_documented_host_and_keeps_its_name_for_logins() {
        let hub = docker_hub().registry();
        for image in ["name".to_owned(), format!("index.{hub}/team/name")] {
            let host = serving_host(&parse(&image).unwrap());
            assert_eq!(host, format!("registry-1.{hub}"));
            assert_eq!(canonical_host(&host), hub);
        }
        assert_eq!(serving_host(&parse("r.test:5000/name").unwrap()), "r.test:5000");
    }

    #[test]
    fn references_are_read_as_oci_spec_reads_them() {
        let digest = format!("@sha256:{}", "aB".repeat(32));
        let long = "x".repeat(127);
        let mut parts = vec![
            "a", "a", "b0", "5000", "/", "/", ":", ".", "-", "_", "A", "é", "@", " ",
        ];
        parts.extend([
            "localhost/",
            "docker.io/",
            "index.docker.io/",
            "r.test:80/",
            &digest,
            &long,
        ]);
        let mut random = StdRng::seed_from_u64(1);
        let mut valid = 0;
        for _ in 0..20_000 {
            let count = random.random_range(0..7);
            let text: String = (0..count).map(|_| *parts.choose(&mut random).unwrap()).collect();
            let expected = text.parse::<Reference>().ok();
            valid += usize::from(expected.is_some());
            assert_eq!(parse(&text).ok(), expected, "{text}");
        }
        assert!(valid > 1000, "{valid}");
    }
}
