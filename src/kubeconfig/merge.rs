//! `skiff kubeconfig --merge`: adds this cluster to the user's kubeconfig.
//!
//! The file is edited as text, which keeps comments, order and unknown fields. The result is parsed and
//! compared with the intended content; a layout that the edit does not fit, such as JSON, is written again in
//! full, and the original is kept beside it.
//!
//! A merge holds kubectl's lock. It replaces a cluster, user or context only if the cluster entry's extension
//! names this data directory. For kind, it also replaces a context that has neither a cluster nor a user.

use std::{
    fs::File,
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use skiff_formats::json::list as items;

use super::{
    edit::{join, lines, put_item},
    lock::Lock,
};
use crate::{
    output::{self, say},
    paths::{Paths, exists, is_marked, paths_in_variable},
};

/// The extension that marks a cluster entry as ours, and names its data directory.
pub(super) const OWNER: &str = "skiff.dev/merged";
/// The extension that marks a cluster entry whose address the user chose.
const PINNED: &str = "skiff.dev/server-given";
/// The extension that marks a cluster entry whose user has the cluster's own name, as in kind.
const KIND: &str = "skiff.dev/kind";
pub(super) const MAX_BYTES: u64 = 16 << 20;
const EMPTY: &str = "apiVersion: v1\nkind: Config\n";

/// An entry of one of the lists `clusters`, `users` and `contexts`.
pub(super) type Entry = (&'static str, Value);

/// The cases in which a merged context becomes the current one.
#[derive(Clone, Copy, PartialEq)]
pub enum Select {
    IfNone,
    Always,
}

/// Returns the entries for `own` as the context `name`. If the user has `given` the server's address, the
/// context never counts as stale.
pub(super) fn entries_for(paths: &Paths, own: &str, name: &str, given: Option<&str>) -> Result<[Entry; 3]> {
    let mut entries = entries(&parse(own)?, name, &paths.data);
    let [(_, cluster), (_, user), (_, context)] = &mut entries;
    let is_kinds = paths
        .kind_name()?
        .is_some_and(|own| name == format!("kind-{own}"));
    if is_kinds {
        user["name"] = name.into();
        context["context"]["user"] = name.into();
    }
    for (extension, applies) in [(PINNED, given.is_some()), (KIND, is_kinds)] {
        if applies && let Some(extensions) = cluster["cluster"]["extensions"].as_array_mut() {
            extensions.push(json!({"name": extension, "extension": {}}));
        }
    }
    Ok(entries)
}

/// Merges entries into `file`, and returns its real path and its new text.
pub(super) fn write(file: &Path, entries: &[Entry; 3], select: Select) -> Result<(PathBuf, String)> {
    let target = output::regular_file(file, "the kubeconfig must be a regular file")?;
    let dir = target.parent().unwrap_or(Path::new("."));
    std::fs::create_dir_all(dir).with_context(|| format!("create {dir:?}"))?;
    let _lock = Lock::take(&target)?;
    let old = if exists(&target)? {
        skiff_formats::text_file::read(&target, MAX_BYTES).with_context(|| format!("read {target:?}"))?
    } else {
        String::new()
    };
    let merged =
        merge(&old, entries, select).with_context(|| format!("merge into {target:?}, which is unchanged"))?;
    if merged.is_reformatted {
        // The copy is named after the original's time, so that a retry replaces it.
        let original = target.metadata().with_context(|| format!("inspect {target:?}"))?;
        let copy = target.with_added_extension(format!("{}.bak", original.mtime()));
        output::save(&copy, |file| Ok(io::copy(&mut File::open(&target)?, file)?))?;
        say!(
            "the file had to be reformatted; the original is {}",
            copy.display()
        );
    }
    if merged.text != old {
        output::save(&target, |file| Ok(file.write_all(merged.text.as_bytes())?))?;
    }
    Ok((target, merged.text))
}

/// Merges the entries of the context `name` into the user's kubeconfig.
pub fn run(paths: &Paths, entries: &[Entry; 3], name: &str) -> Result<()> {
    let (target, text) = write(&target(paths)?, entries, Select::IfNone)?;
    say!("context {name:?} is in {}", target.display());
    let listed = paths_in_variable("KUBECONFIG");
    let is_target = |path: &PathBuf| path.canonicalize().ok() == target.canonicalize().ok();
    let is_hidden = !listed.is_empty() && !listed.iter().any(is_target);
    if is_hidden || parse(&text)?["current-context"] != name {
        let first = if is_hidden { "\n  unset KUBECONFIG" } else { "" };
        say!(
            "Select it with{first}\n  kubectl config use-context {}",
            output::shell_word(name)
        );
    }
    Ok(())
}

/// Returns the merged contexts of this data directory that lead to loopback, and differ from `own` in their
/// port or CA. Contexts for other addresses, or of a cluster with several servers, are left out because they
/// may still work.
pub fn stale_contexts(paths: &Paths, own: &str) -> Option<Vec<String>> {
    // A kubeconfig that cannot be read is left as it is.
    let target = target(paths).ok().filter(|path| path.is_file())?;
    let merged = parse(&skiff_formats::text_file::read(&target, MAX_BYTES).ok()?).ok()?;
    let own = parse(own).ok().filter(|own| own["clusters"][1].is_null())?;
    let [(_, current), ..] = entries(&own, "", &paths.data);
    let is_stale = |entry: &&Value| {
        let old = &entry["cluster"];
        let new = &current["cluster"];
        owner(entry) == owner(&current)
            && find(old, "extensions", &PINNED.into()).is_none()
            && find(&merged, "contexts", &entry["name"]).is_some()
            && old["server"]
                .as_str()
                .is_some_and(|url| url.starts_with("https://127.0.0.1:"))
            && ["server", "certificate-authority-data"]
                .iter()
                .any(|key| old[key] != new[key])
    };
    let stale = merged["clusters"].as_array()?.iter().filter(is_stale);
    stale
        .map(|entry| Some(entry["name"].as_str()?.to_owned()))
        .collect()
}

pub(super) fn owner(cluster: &Value) -> Option<&Value> {
    find(&cluster["cluster"], "extensions", &OWNER.into())
}

/// Returns the files of `KUBECONFIG`, and then `~/.kube/config`. They need not exist.
pub(super) fn user_files() -> Vec<PathBuf> {
    let mut files = paths_in_variable("KUBECONFIG");
    files.extend(std::env::home_dir().map(|home| home.join(".kube/config")));
    files
}

/// Returns the first file of `KUBECONFIG` that no cluster of skiff maintains, or else `~/.kube/config`.
fn target(paths: &Paths) -> Result<PathBuf> {
    let found = user_files().into_iter().find(|file| !is_generated(paths, file));
    found.context("there is no kubeconfig to merge into; set KUBECONFIG to one")
}

/// Returns whether `file` is the kubeconfig that this or another cluster of skiff maintains. Its server would
/// overwrite what is merged into it.
pub fn is_generated(paths: &Paths, file: &Path) -> bool {
    let own = paths.admin_kubeconfig();
    file.canonicalize().is_ok_and(|real| {
        let has_own_name = real.file_name() == own.file_name();
        own.canonicalize().is_ok_and(|own| own == real)
            || has_own_name && real.parent().is_some_and(is_marked)
    })
}

pub(super) fn parse(text: &str) -> Result<Value> {
    let (mut documents, problems) =
        skiff_formats::yaml::parse_all(text.as_bytes()).context("invalid YAML")?;
    if let Some(problem) = problems.first() {
        bail!("invalid YAML: {problem}");
    }
    ensure!(documents.len() <= 1, "it has several YAML documents");
    let document = documents.pop().unwrap_or(json!({}));
    ensure!(document.is_object(), "it is not a kubeconfig");
    Ok(document)
}

pub(super) fn find<'a>(config: &'a Value, list: &str, name: &Value) -> Option<&'a Value> {
    items(config, list).iter().find(|entry| entry["name"] == *name)
}

/// Returns the name of the user that was merged with the cluster `name` of `config`.
pub(super) fn user_name(config: &Value, name: &str) -> String {
    if find(config, "clusters", &name.into()).is_some_and(is_for_kind) {
        name.to_owned()
    } else {
        admin_name(name)
    }
}

fn admin_name(name: &str) -> String {
    format!("{name}-admin")
}

fn is_for_kind(cluster: &Value) -> bool {
    find(&cluster["cluster"], "extensions", &KIND.into()).is_some()
}

/// Returns the cluster, user and context to add.
pub(super) fn entries(own: &Value, name: &str, data: &Path) -> [Entry; 3] {
    let current = find(own, "clusters", &own["current-context"]).unwrap_or(&own["clusters"][0]);
    let mut cluster = current["cluster"].clone();
    let mut extensions = vec![json!({"name": OWNER, "extension": {"data-dir": data.to_string_lossy()}})];
    extensions.extend(cluster["extensions"].as_array().into_iter().flatten().cloned());
    cluster["extensions"] = extensions.into();
    let user = admin_name(name);
    [
        ("clusters", json!({"name": name, "cluster": cluster})),
        ("users", json!({"name": user, "user": own["users"][0]["user"]})),
        (
            "contexts",
            json!({"name": name, "context": {"cluster": name, "user": user}}),
        ),
    ]
}

pub(super) struct MergeOutput {
    pub text: String,
    pub is_reformatted: bool,
}

pub(super) fn merge(old: &str, entries: &[Entry; 3], select: Select) -> Result<MergeOutput> {
    let mut text = if old.trim().is_empty() { EMPTY } else { old }.to_owned();
    let mut config = parse(&text)?;
    let (_, cluster) = &entries[0];
    let is_ours = find(&config, "clusters", &cluster["name"]).and_then(owner) == owner(cluster);
    let remedy = if is_for_kind(cluster) {
        "it may belong to a real kind, so choose another --name or --kubeconfig, or remove it with `kubectl config`"
    } else {
        "choose a name with --context"
    };
    // Scripts prepare a file for kind with a context that has only the name.
    let replaces_context = is_for_kind(cluster) && leads_nowhere(&config, &cluster["name"]);
    for (list, new) in entries {
        let known = match *list {
            "contexts" if replaces_context => None,
            _ => find(&config, list, &new["name"]),
        };
        ensure!(
            known.is_none() || is_ours,
            "its {list} have another entry named {}: {remedy}",
            new["name"]
        );
        // The user's additions to an entry stay, such as a namespace or a proxy.
        let mut entry = known.cloned().unwrap_or_default();
        if known.is_none() || *list != "contexts" {
            json_patch::merge(&mut entry, new);
        }
        if known == Some(&entry) {
            continue;
        }
        let mut items = config[list].as_array().cloned().unwrap_or_default();
        ensure!(
            config[list].is_null() || config[list].is_array(),
            "{list} is not a list"
        );
        let position = items.iter().position(|item| item["name"] == new["name"]);
        text = put_item(&text, list, position, &render(&entry)?);
        match position {
            Some(position) => items[position] = entry,
            None => items.insert(0, entry),
        }
        config[list] = items.into();
    }
    let current = config["current-context"].as_str().unwrap_or_default();
    if current.is_empty() || select == Select::Always && cluster["name"] != current {
        config["current-context"] = cluster["name"].clone();
        let mut lines = lines(&text);
        lines.retain(|line| !line.starts_with("current-context:"));
        lines.push(format!("current-context: {}", cluster["name"]));
        text = join(&lines, &text);
    }
    let is_reformatted = !parse(&text).is_ok_and(|edited| edited == config);
    if is_reformatted {
        text = render(&config)?;
    }
    Ok(MergeOutput { text, is_reformatted })
}

/// Whether `config` has this context, and neither its cluster nor its user.
fn leads_nowhere(config: &Value, context: &Value) -> bool {
    find(config, "contexts", context).is_some_and(|entry| {
        let lacks = |list, field| find(config, list, &entry["context"][field]).is_none();
        lacks("clusters", "cluster") && lacks("users", "user")
    })
}

/// Writes YAML with long strings on one line, because folding would put spaces into base64.
pub(super) fn render(value: &Value) -> Result<String> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    Ok(serde_saphyr::to_string_with_options(value, options)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ours(certificate: &str, data: &str) -> [Entry; 3] {
        let own = json!({"current-context": "skiff", "users": [{"user": {"client-certificate-data": certificate.repeat(200)}}],
            "clusters": [{"name": "skiff", "cluster": {"server": "https://127.0.0.1:6443"}}]});
        entries(&own, "skiff", Path::new(data))
    }

    fn merge(old: &str, entries: &[Entry; 3]) -> Result<MergeOutput> {
        super::merge(old, entries, Select::IfNone)
    }

    const THEIRS: &str = "# work\napiVersion: v1\nclusters:\n  # production\n  - name: prod\n    cluster: {server: 'https://p', x-unknown: 1}\n\
        contexts: []  # none yet\ncurrent-context: prod\nusers:\n- name: me\n  user:\n    exec:\n      args:\n      - login\n";

    #[test]
    fn every_line_of_the_users_file_stays() {
        for old in [THEIRS.to_owned(), THEIRS.replace('\n', "\r\n")] {
            let first = merge(&old, &ours("a", "/d")).unwrap();
            assert!(!first.is_reformatted);
            let mut kept = first.text.split_inclusive('\n');
            for line in old.replace(" []", "").split_inclusive('\n') {
                assert!(kept.any(|found| found == line), "{line:?} in {}", first.text);
            }
            assert_eq!(merge(&first.text, &ours("a", "/d")).unwrap().text, first.text);
            let renewed = merge(&first.text, &ours("b", "/d")).unwrap().text;
            assert_eq!(renewed, first.text.replace(&"a".repeat(200), &"b".repeat(200)));
        }
    }

    #[test]
    fn an_empty_file_gets_a_current_context_and_json_keeps_its_content() {
        let new = merge("", &ours("a", "/d")).unwrap();
        assert!(!new.is_reformatted);
        assert_eq!(parse(&new.text).unwrap()["current-context"], "skiff");
        let json = merge(&parse(THEIRS).unwrap().to_string(), &ours("a", "/d")).unwrap();
        assert!(json.is_reformatted);
        assert_eq!(
            parse(&json.text).unwrap(),
            parse(&merge(THEIRS, &ours("a", "/d")).unwrap().text).unwrap()
        );
    }

    #[test]
    fn kind_replaces_a_context_only_if_nothing_is_behind_it() {
        let with = |context| {
            THEIRS.replace(
                " []  # none yet",
                &format!("\n- name: skiff\n  context: {context}"),
            )
        };
        let mut kinds = ours("a", "/d");
        let extensions = kinds[0].1["cluster"]["extensions"].as_array_mut().unwrap();
        extensions.push(json!({"name": KIND}));
        for context in ["{cluster: a, user: a}", "{cluster: skiff, user: skiff}", "{}"] {
            let merged = merge(&with(context), &kinds).unwrap();
            assert!(!merged.is_reformatted);
            assert_eq!(parse(&merged.text).unwrap()["contexts"], json!([kinds[2].1]));
            assert!(merge(&with(context), &ours("a", "/d")).is_err());
        }
        for context in ["{cluster: prod, user: a}", "{cluster: a, user: me}"] {
            assert!(merge(&with(context), &kinds).is_err(), "{context}");
        }
    }

    #[test]
    fn entries_of_others_are_not_replaced() {
        let other = merge(THEIRS, &ours("a", "/other")).unwrap().text;
        for old in [other.as_str(), &THEIRS.replace("name: me", "name: skiff-admin")] {
            let message = merge(old, &ours("a", "/d")).err().unwrap().to_string();
            assert!(message.contains("--context"), "{message}");
        }
        assert!(merge("clusters: [", &ours("a", "/d")).is_err());
    }
}
