//! Parsers of flag values.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use skiff_control::Component;
use skiff_formats::user_path;

pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| user_path::resolve(Path::new(""), &path))
}

/// Resolves a relative path now: background processes run in another working directory.
pub fn absolute(path: &str) -> anyhow::Result<PathBuf> {
    let resolved = user_path::resolve(Path::new(""), path.as_ref())?;
    Ok(std::path::absolute(resolved)?)
}

/// Resolves a path as [`absolute`] does, but keeps the empty value, which stands for no file.
pub fn absolute_or_empty(path: &str) -> anyhow::Result<PathBuf> {
    if path.is_empty() {
        return Ok(PathBuf::new());
    }
    absolute(path)
}

/// Parses an item of a list, which may have a space after each comma.
pub fn item<T: std::str::FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}

/// Returns the minor number of a version of Kubernetes, such as `1.34`, `kube=1.34`, `v1.34.1` or `1.34.x`.
/// Whatever follows a dot or a hyphen is ignored.
pub fn kubernetes_minor(text: &str) -> Result<u32, &'static str> {
    let version = text.trim_start_matches("kube=").trim_start_matches('v');
    let minor = version
        .strip_prefix("1.")
        .and_then(|rest| rest.split(['.', '-']).next()?.parse().ok());
    minor.ok_or("expected a version of Kubernetes, such as 1.34")
}

pub fn dns_label(text: &str) -> Result<String, &'static str> {
    if skiff_control::dns1123_label(text).is_empty() {
        Ok(text.to_owned())
    } else {
        Err("use at most 63 lower-case letters and digits, with '-' between them")
    }
}

pub fn https_url(text: &str) -> Result<String, &'static str> {
    match text.parse::<http::Uri>() {
        Ok(url) if url.scheme_str() == Some("https") => Ok(text.to_owned()),
        _ => Err("expected an https URL"),
    }
}

pub fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} is not KEY=VALUE"))?;
    Ok((key.to_owned(), value.to_owned()))
}

pub fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = key_value(text.trim())?;
    let mut faults = skiff_control::qualified_name(&key)
        .into_iter()
        .chain(skiff_control::label_value(&value));
    match faults.next() {
        Some(fault) => Err(fault),
        None => Ok((key, value)),
    }
}

pub fn component(name: &str) -> Result<Component, String> {
    let name = name.trim();
    let found = Component::ALL.into_iter().find(|known| known.name() == name);
    found.ok_or_else(|| {
        let advice = super::foreign::component(name).map_or_default(|advice| format!("; {advice}"));
        let names = Component::ALL.map(Component::name).join(", ");
        format!("expected one of {names}{advice}")
    })
}

pub fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    if !(0.0..=3600.0).contains(&seconds) {
        return Err("must be between 0 and 3600".to_owned());
    }
    Ok(seconds)
}

pub fn duration(text: &str) -> Result<std::time::Duration, String> {
    let parsed = text.parse::<jiff::SignedDuration>().ok();
    parsed
        .and_then(|duration| duration.try_into().ok())
        .ok_or_else(|| "expected a duration such as 0s, 30s or 5m".to_owned())
}

/// Accepts only namespaced sysctls: no pod may set those of the whole machine.
pub fn sysctls(pattern: &str) -> Result<String, String> {
    if skiff_node_agent::is_namespaced(pattern) {
        Ok(pattern.to_owned())
    } else {
        Err("the sysctl is not namespaced; allowed are kernel.sem, kernel.shm*, kernel.msg*, fs.mqueue.* and net.*".to_owned())
    }
}

pub fn registry(text: &str) -> anyhow::Result<String> {
    skiff_image::check_registry(text.trim())?;
    Ok(text.trim().to_owned())
}

pub fn registry_service(text: &str) -> Result<String, String> {
    let is_label = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        (1..=63).contains(&name.len()) && name.bytes().all(is_allowed)
    };
    match text.trim().split_once('/') {
        Some((namespace, name)) if is_label(namespace) && (name == "*" || is_label(name)) => {
            Ok(text.trim().to_owned())
        }
        _ => Err("expected NAMESPACE/NAME of a Service, or NAMESPACE/*".to_owned()),
    }
}

pub fn mirror(text: &str) -> Result<(String, String), String> {
    let (registry, mirror) = text.split_once('=').ok_or("expected REGISTRY=MIRROR")?;
    skiff_image::check_mirror(registry, mirror).map_err(|error| format!("{error:#}"))?;
    Ok((registry.to_owned(), mirror.to_owned()))
}

/// Returns the items of a list with commas.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Whether a list of flags, separated by spaces, has `name`. An entry that ends in `*` is a prefix.
pub fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|entry| match entry.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => entry == name,
    })
}
