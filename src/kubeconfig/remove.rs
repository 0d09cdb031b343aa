//! Removes what `skiff kubeconfig --merge` wrote for a data directory from the user's kubeconfigs.
//!
//! A merge writes the cluster `NAME`, which has the data directory in an extension, the user `NAME-admin`
//! (for kind, `NAME`), and the context `NAME`, which joins the two. Any other context is the user's. While
//! such a context uses the cluster or the user, both stay: a later merge recognizes the user only by the
//! cluster's extension.

use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    os::unix::fs::{MetadataExt as _, fchown},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skiff_formats::{json::list as items, text_file};
use skiff_support::{atomic_file::directory_of, temporary};

use super::{
    edit,
    lock::Lock,
    merge::{MAX_BYTES, OWNER, find, owner, parse, user_files, user_name},
};
use crate::{
    output::{self, say},
    paths::Paths,
};

/// The kubeconfigs from which entries could not be removed, each with the cause and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{}", .failures.join("\n"))]
pub struct RemovalError {
    failures: Vec<String>,
    /// Whether one of the files is known to keep an entry. Otherwise none of them could be read.
    pub has_entries: bool,
}

/// Removes the merged entries of this data directory from the files of `KUBECONFIG` and from
/// `~/.kube/config`. A file that cannot be changed does not keep the others from being changed.
pub fn remove_merged(paths: &Paths) -> Result<(), RemovalError> {
    remove_merged_from(&user_files(), paths)
}

/// Removes the merged entries of this data directory from these files.
pub fn remove_merged_from(files: &[PathBuf], paths: &Paths) -> Result<(), RemovalError> {
    remove_from(files, &paths.data, |line| say!("{line}"))
}

fn remove_from(files: &[PathBuf], data: &Path, mut print: impl FnMut(String)) -> Result<(), RemovalError> {
    let mut configs = Vec::new();
    let mut failures = Vec::new();
    let mut note_failure = |file: &Path, error: anyhow::Error| {
        failures.push(format!(
            "cannot remove merged contexts from {file:?}: {error:#}. Correct that and repeat the purge, or \
             use `kubectl config` with `delete-context`, `delete-cluster` and `delete-user`"
        ));
    };
    let mut seen = BTreeSet::new();
    for file in files {
        remove_leftovers(file);
        // A file that cannot be inspected keeps its contexts.
        if !file.is_file() || !seen.insert(file.canonicalize().ok()) {
            continue;
        }
        match read(file) {
            Ok(config) => configs.extend(config.map(|config| (file, config))),
            Err(error) => note_failure(file, error),
        }
    }
    let mut has_entries = false;
    let all = Vec::from_iter(configs.iter().map(|(_, config)| config));
    for (file, config) in &configs {
        let mut plan = Plan::new(config, &all, data);
        if plan.has_changes() {
            match rewrite(file, &all, data) {
                Ok(done) => plan = done,
                Err(error) => {
                    note_failure(file, error);
                    has_entries = true;
                    continue;
                }
            }
        }
        plan.describe(file).into_iter().for_each(&mut print);
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(RemovalError {
        failures,
        has_entries,
    })
}

/// Removes the lock and the temporary file that a killed merge or removal has left beside a kubeconfig.
fn remove_leftovers(file: &Path) {
    for name in file.canonicalize().iter().map(PathBuf::as_path).chain([file]) {
        Lock::remove_abandoned(name);
        temporary::sweep(directory_of(name));
    }
}

/// Parses a kubeconfig. Returns `None` for an invalid one into which nothing was ever merged.
fn read(file: &Path) -> Result<Option<Value>> {
    let text = text_file::read(file, MAX_BYTES)?;
    match parse(&text) {
        Err(_) if !text.contains(OWNER) => Ok(None),
        parsed => parsed.map(Some),
    }
}

/// Reads a file again under kubectl's lock, changes it, and returns the plan that was carried out.
fn rewrite(file: &Path, all: &[&Value], data: &Path) -> Result<Plan> {
    let target = file.canonicalize()?;
    // kubectl locks the name that it was given, and a merge locks the file to which that name leads.
    let mut locks = vec![Lock::take(&target)?];
    if file.is_symlink() {
        locks.push(Lock::take(file)?);
    }
    let old = text_file::read(&target, MAX_BYTES)?;
    let config = parse(&old)?;
    let plan = Plan::new(&config, all, data);
    if !plan.has_changes() {
        return Ok(plan);
    }
    let bytes = encode_like(&fs::read(&target)?, &plan.apply(&old, config)?);
    let before = target.metadata()?;
    output::save(&target, |new| {
        let created = new.metadata()?;
        if (created.uid(), created.gid()) != (before.uid(), before.gid()) {
            fchown(&*new, Some(before.uid()), Some(before.gid())).context("keep its owner")?;
        }
        new.set_permissions(before.permissions())?;
        Ok(new.write_all(&bytes)?)
    })?;
    Ok(plan)
}

/// Encodes `text` with the byte order mark and the encoding of `original`.
fn encode_like(original: &[u8], text: &str) -> Vec<u8> {
    let marked = format!("\u{feff}{text}");
    match original {
        [0xef, 0xbb, 0xbf, ..] => marked.into(),
        [0xff, 0xfe, ..] => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        [0xfe, 0xff, ..] => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => text.into(),
    }
}

/// Returns the names of the clusters that were merged for the data directory, under any spelling of its path.
fn merged_clusters<'a>(config: &'a Value, data: &Path) -> Vec<&'a str> {
    let real = data.canonicalize().ok();
    let is_ours = |dir: &str| {
        Path::new(dir) == Path::new(&*data.to_string_lossy())
            || real.is_some() && Path::new(dir).canonicalize().ok() == real
    };
    items(config, "clusters")
        .iter()
        .filter(|cluster| {
            let dir = owner(cluster).and_then(|owner| owner["extension"]["data-dir"].as_str());
            dir.is_some_and(is_ours)
        })
        .filter_map(|cluster| cluster["name"].as_str())
        .collect()
}

/// Whether a merge wrote this context of `config`. A namespace that the user has set makes no difference.
fn is_merged_context(config: &Value, context: &Value, data: &Path) -> bool {
    merged_clusters(config, data).into_iter().any(|name| {
        context["name"] == name
            && context["context"]["cluster"] == name
            && context["context"]["user"] == user_name(config, name)
    })
}

/// Returns the name of a context of the user's that needs the merged cluster `name` of `config`, or its user.
fn dependent_context(name: &str, config: &Value, all: &[&Value], data: &Path) -> Option<String> {
    let wanted = [
        ("clusters", "cluster", Value::from(name)),
        ("users", "user", Value::from(user_name(config, name))),
    ];
    let in_file = |file: &Value, is_same_file: bool| {
        // A context of another file counts only if that file has no entry of its own with the name.
        let is_dependent = |context: &&Value| {
            wanted.iter().any(|(list, field, name)| {
                context["context"][field] == *name && (is_same_file || find(file, list, name).is_none())
            })
        };
        let found = items(file, "contexts")
            .iter()
            .filter(is_dependent)
            .find(|context| !is_merged_context(file, context, data))?;
        Some(found["name"].to_string())
    };
    in_file(config, true).or_else(|| all.iter().find_map(|file| in_file(file, false)))
}

/// Whether the current context of `config` is a merged one. kubectl may have selected it from another file.
fn selects_merged_context(config: &Value, all: &[&Value], data: &Path) -> bool {
    let name = &config["current-context"];
    let is_merged_in = |file: &Value| Some(is_merged_context(file, find(file, "contexts", name)?, data));
    is_merged_in(config).unwrap_or_else(|| {
        let answers = Vec::from_iter(all.iter().filter_map(|file| is_merged_in(file)));
        !answers.is_empty() && !answers.contains(&false)
    })
}

/// The changes to one kubeconfig.
#[derive(Default)]
struct Plan {
    /// The list and the name of each entry to remove.
    removed: Vec<(&'static str, String)>,
    /// The name of each merged cluster that stays, and the quoted name of a context that needs it.
    kept: Vec<(String, String)>,
    clears_current_context: bool,
}

impl Plan {
    /// Decides on `config`. `all` are the user's kubeconfigs, which may refer to each other's entries.
    fn new(config: &Value, all: &[&Value], data: &Path) -> Self {
        let mut plan = Self {
            clears_current_context: selects_merged_context(config, all, data),
            ..Self::default()
        };
        for name in merged_clusters(config, data) {
            let context = find(config, "contexts", &name.into());
            if context.is_some_and(|context| is_merged_context(config, context, data)) {
                plan.removed.push(("contexts", name.to_owned()));
            }
            match dependent_context(name, config, all, data) {
                Some(context) => plan.kept.push((name.to_owned(), context)),
                None => plan
                    .removed
                    .extend([("clusters", name.to_owned()), ("users", user_name(config, name))]),
            }
        }
        plan
    }

    fn has_changes(&self) -> bool {
        !self.removed.is_empty() || self.clears_current_context
    }

    /// Edits `old`, whose content is `config`. Fails if the edit does not give exactly the intended content.
    fn apply(&self, old: &str, mut config: Value) -> Result<String> {
        let mut text = old.to_owned();
        for (list, name) in &self.removed {
            if let Some(items) = config.get_mut(list).and_then(Value::as_array_mut)
                && let Some(position) = items.iter().position(|item| item["name"] == *name)
            {
                items.remove(position);
                text = edit::remove_item(&text, list, position);
            }
        }
        if self.clears_current_context {
            config["current-context"] = "".into();
            text = edit::clear_value(&text, "current-context");
        }
        ensure!(
            parse(&text).is_ok_and(|edited| edited == config),
            "it cannot be edited line by line, because it is not YAML in block style"
        );
        Ok(text)
    }

    /// Returns the lines that tell the user what was done to `file`.
    fn describe(&self, file: &Path) -> Vec<String> {
        let file = file.display();
        let removes_context = |name: &String| self.removed.contains(&("contexts", name.clone()));
        let mut lines = Vec::new();
        for (list, name) in &self.removed {
            if *list == "contexts" {
                lines.push(format!("removed context {name:?} from {file}"));
            } else if *list == "clusters" && !removes_context(name) {
                lines.push(format!("removed cluster {name:?} from {file}"));
            }
        }
        for (name, context) in &self.kept {
            lines.push(format!(
                "cluster {name:?} and its user stay in {file}, because your context {context} needs them"
            ));
        }
        if self.clears_current_context {
            lines.push(format!("{file} now has no current context"));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
    use serde_json::json;

    use super::{
        super::merge::{self, render},
        *,
    };

    const DATA: &str = "/nonexistent/data";

    fn merged(old: &str, name: &str, data: &str) -> String {
        let own = json!({"users": [{"user": {"token": "t"}}], "clusters": [{"cluster": {"server": "s"}}]});
        let output = merge::merge(
            old,
            &merge::entries(&own, name, data.as_ref()),
            merge::Select::IfNone,
        )
        .unwrap();
        assert!(!output.is_reformatted, "{old}");
        output.text
    }

    /// Writes each text to a file, removes the merged entries, and returns what the files hold then.
    fn removed<const N: usize>(texts: [&str; N]) -> [String; N] {
        let dir = tempfile::tempdir().unwrap();
        let files: [_; N] = std::array::from_fn(|index| dir.path().join(index.to_string()));
        for (file, text) in files.iter().zip(texts) {
            fs::write(file, text).unwrap();
        }
        remove_from(&files, DATA.as_ref(), drop).unwrap();
        assert_eq!(dir.path().read_dir().unwrap().count(), N);
        files.map(|file| fs::read_to_string(file).unwrap())
    }

    /// Parses a kubeconfig without its empty fields, which mean the same as absent ones.
    fn content(text: &str) -> Value {
        let mut config = parse(text).unwrap();
        let fields = config.as_object_mut().unwrap();
        fields.retain(|_, value| ![json!(null), json!([]), json!("")].contains(value));
        config
    }

    /// Generates a kubeconfig. Also returns whether it has every field, spelled as a removal would leave it.
    fn generate(rng: &mut StdRng) -> (String, bool) {
        let mut sections = vec!["apiVersion: v1\nkind: Config\n".to_owned()];
        let mut is_complete = true;
        let comment =
            |rng: &mut StdRng| ["", "", "\n", "# - name: skiff\n", "      # deep\n"][rng.random_range(0..5)];
        for (list, field) in [
            ("clusters", "cluster"),
            ("users", "user"),
            ("contexts", "context"),
        ] {
            let note = if rng.random() { "  # note" } else { "" };
            let section = match rng.random_range(0..8) {
                0 => {
                    is_complete = false;
                    let empty = [
                        String::new(),
                        format!("{list}: null{note}\n"),
                        format!("{list}:{note}\n"),
                    ];
                    empty[rng.random_range(0..3)].clone()
                }
                1 => format!("{list}: []{note}\n{}", comment(rng)),
                _ => {
                    let pad = " ".repeat(rng.random_range(0..3) * 2);
                    let mut section = format!("{list}:{note}\n");
                    for number in 0..rng.random_range(1..4) {
                        section += comment(rng);
                        section += &match rng.random_range(0..3) {
                            0 => format!("{pad}- {{name: n{number}, {field}: {{a: b}}}}\n"),
                            1 => format!("{pad}- name: skiff-{number}{note}\n{pad}  {field}: {{}}\n"),
                            _ => format!(
                                "{pad}- {field}:\n{pad}    args:\n{pad}    - x\n{pad}  name: n{number}\n"
                            ),
                        };
                    }
                    section + comment(rng)
                }
            };
            sections.insert(rng.random_range(0..=sections.len()), section);
        }
        let current = [
            "current-context: n0\n",
            "current-context: n0 # mine\n",
            "current-context: \"\"\n",
            "",
        ];
        let choice = rng.random_range(0..current.len());
        sections.insert(rng.random_range(0..=sections.len()), current[choice].into());
        let ending = if rng.random() { "\r\n" } else { "\n" };
        (sections.concat().replace('\n', ending), is_complete && choice < 2)
    }

    #[test]
    fn a_removal_undoes_any_number_of_merges() {
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let (mut old, is_complete) = generate(&mut rng);
            if rng.random() {
                old = merged(&old, "other", "/nonexistent/other");
            }
            let mut text = old.clone();
            for _ in 0..rng.random_range(1..4) {
                text = merged(
                    &text,
                    ["skiff", "tunnel", "on", "a #b"][rng.random_range(0..4)],
                    DATA,
                );
            }
            let [new] = removed([&text]);
            assert_eq!(content(&new), content(&old), "seed {seed}");
            assert_eq!(new.matches('#').count(), old.matches('#').count(), "seed {seed}");
            if is_complete {
                assert_eq!(new, old, "seed {seed}");
            }
            // kubectl writes the whole file again, with sorted keys.
            let [new] = removed([&render(&parse(&text).unwrap()).unwrap()]);
            assert_eq!(content(&new), content(&old), "seed {seed}");
        }
    }

    #[test]
    fn a_context_of_the_user_stays_with_the_entries_that_it_needs() {
        for uses in ["cluster: skiff, user: me", "cluster: work, user: skiff-admin"] {
            let theirs = format!("contexts:\n- {{name: dev, context: {{{uses}}}}}\ncurrent-context: dev\n");
            let ours = merged("", "skiff", DATA);
            let [together] = removed([&merged(&theirs, "skiff", DATA)]);
            let [first, second] = removed([&theirs, &ours]);
            assert_eq!(first, theirs);
            assert!(together.starts_with(&theirs), "{together}");
            assert!(content(&second)["contexts"].is_null());
            for text in [together, second] {
                for list in ["clusters", "users"] {
                    assert_eq!(content(&text)[list], content(&ours)[list]);
                }
                merged(&text, "skiff", DATA);
            }
        }
        let changed = merged("", "skiff", DATA).replace("user: skiff-admin", "user: me");
        assert_eq!(removed([&changed]), [changed]);
    }

    #[test]
    fn a_selection_in_another_file_is_cleared_and_its_own_entries_of_the_same_name_stay() {
        let ours = merged("", "skiff", DATA);
        let [first, _] = removed(["a: b\r\ncurrent-context: skiff # mine\nc: d", &ours]);
        assert_eq!(first, "a: b\r\ncurrent-context: \"\" # mine\nc: d");
        let same_name = merged("", "skiff", "/nonexistent/other");
        let [first, second, third] = removed([&same_name, &ours, "not: [valid"]);
        assert_eq!((first, third.as_str()), (same_name, "not: [valid"));
        assert!(!second.contains("skiff"), "{second}");
    }

    #[test]
    fn the_link_the_mode_and_the_byte_order_mark_stay_and_only_a_change_needs_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link, lock] = ["file", "link", "link.lock"].map(|name| dir.path().join(name));
        fs::write(&file, format!("\u{feff}{}", merged("", "skiff", DATA))).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        symlink("file", &link).unwrap();
        let files = [dir.path().to_owned(), dir.path().join("missing"), link.clone()];

        fs::write(&lock, "").unwrap();
        remove_from(&files, "/nonexistent/other".as_ref(), drop).unwrap();
        let error = remove_from(&files, DATA.as_ref(), drop).unwrap_err().to_string();
        assert!(
            error.contains("link.lock") && error.contains("delete-context"),
            "{error}"
        );
        fs::remove_file(&lock).unwrap();

        remove_from(&files, format!("{DATA}/").as_ref(), drop).unwrap();
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.starts_with('\u{feff}') && !text.contains("skiff"), "{text}");
        assert!(link.is_symlink());
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o640);
    }

    #[test]
    fn a_file_in_another_layout_is_unchanged_and_the_next_is_still_edited() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["json", "yaml"].map(|name| dir.path().join(name));
        let yaml = merged("", "skiff", DATA);
        let json = format!("{:#}", parse(&yaml).unwrap());
        fs::write(&files[0], &json).unwrap();
        fs::write(&files[1], &yaml).unwrap();
        remove_from(&files, DATA.as_ref(), drop).unwrap_err();
        assert_eq!(fs::read_to_string(&files[0]).unwrap(), json);
        assert!(!fs::read_to_string(&files[1]).unwrap().contains("skiff"));
    }
}
