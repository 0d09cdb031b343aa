//! Warnings about removed volume types, and about files of a volume that overwrite each other.

use serde_json::Value;

use crate::{
    validate::Path,
    value::{entries, list, text},
    warn,
};

/// The most overlaps that are reported for one volume. Each repeats names of any length.
const MAX_OVERLAPS: usize = 8;

/// A file of a volume, with the source that provides it.
struct File<'a> {
    path: &'a str,
    kind: &'a str,
    source: &'a Value,
}

pub(super) fn warn(found: &mut Vec<String>, path: &Path<'_>, volume: &Value) {
    let name = text(volume, "name");
    for (kind, source) in entries(volume, "") {
        match kind {
            "gitRepo" => found.push(format!(
                "{path}.gitRepo: deprecated in v1.11, and disabled by default in v1.33+"
            )),
            "ephemeral" => warn::resources(
                found,
                &path.field("ephemeral.volumeClaimTemplate.spec"),
                &source["volumeClaimTemplate"]["spec"],
            ),
            "configMap" | "downwardAPI" | "secret" => overlaps(files(kind, source), |later, earlier| {
                found.push(format!(
                    "volume {name:?} ({}): overlapping paths: {:?} with {:?}",
                    later.origin(),
                    later.path,
                    earlier.path
                ));
            }),
            "projected" => projected(found, name, list(source, "sources")),
            _ => warn::removed_source(found, path, kind),
        }
    }
}

fn projected(found: &mut Vec<String>, name: &str, sources: &[Value]) {
    if sources.iter().any(|source| entries(source, "").next().is_none()) {
        found.push(format!("volume {name:?} (Projected) has no sources provided"));
    }
    let sources = sources.iter().flat_map(|source| entries(source, ""));
    overlaps(
        sources.flat_map(|(kind, source)| files(kind, source)),
        |later, earlier| {
            let [later, earlier] =
                [later, earlier].map(|file| format!("{:?} ({})", file.path, file.origin()));
            found.push(format!(
                "volume {name:?} (Projected): overlapping paths: {later} with {earlier}"
            ));
        },
    );
}

fn files<'a>(kind: &'a str, source: &'a Value) -> impl Iterator<Item = File<'a>> {
    let paths = list(source, "items")
        .iter()
        .chain([source])
        .map(|item| text(item, "path").trim_end_matches('/'));
    paths
        .filter(|path| !path.is_empty())
        .map(move |path| File { path, kind, source })
}

/// Reports the pairs of files of which one is at or below the other, the later one first.
fn overlaps<'a>(files: impl Iterator<Item = File<'a>>, mut report: impl FnMut(&File<'a>, &File<'a>)) {
    let mut files: Vec<_> = files.enumerate().collect();
    // In this order, a path is directly followed by all the paths below it.
    files.sort_by(|(_, a), (_, b)| a.path.split('/').cmp(b.path.split('/')));
    let pairs = files.iter().enumerate().flat_map(|(i, outer)| {
        let below = files[i + 1..]
            .iter()
            .take_while(|(_, file)| file.is_within(outer.1.path));
        below.map(move |inner| {
            if inner.0 > outer.0 {
                (inner, outer)
            } else {
                (outer, inner)
            }
        })
    });
    pairs
        .take(MAX_OVERLAPS)
        .for_each(|(later, earlier)| report(&later.1, &earlier.1));
}

impl File<'_> {
    fn is_within(&self, path: &str) -> bool {
        self.path
            .strip_prefix(path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Names the source, such as `ConfigMap "settings"`.
    fn origin(&self) -> String {
        let mut origin = self.kind.to_owned();
        if let Some(initial) = origin.get_mut(..1) {
            initial.make_ascii_uppercase();
        }
        match ["name", "secretName", "signerName"]
            .iter()
            .find_map(|field| self.source[field].as_str())
        {
            Some(name) => format!("{origin} {name:?}"),
            None => origin,
        }
    }
}
