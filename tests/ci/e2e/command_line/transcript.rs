//! Runs commands, renders what a user sees of them, and compares that with a snapshot.

use std::{
    env,
    fmt::Write as _,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
};

use anyhow::{Result, anyhow, ensure};
use regex::Regex;
use skiff_tests::{Cluster, Output, run};

/// The variables that would give skiff other settings, or change the form of its output.
const UNSET: [&str; 6] = [
    "CLICOLOR_FORCE",
    "COLUMNS",
    "RUST_LOG",
    "SKIFF_CONFIG",
    "SKIFF_TOKEN",
    "XDG_CONFIG_HOME",
];

/// Regular expressions for the output that varies, and their replacements. Ports, addresses and node names
/// need none, because the tests that start a cluster have a network of their own and name their nodes.
const FILTERS: &[(&str, &str)] = &[
    // These lines depend on the machine or on the build.
    (
        r"^skiff: warning: (you have no subordinate IDs|this binary is not optimised|SELinux).*\n",
        "",
    ),
    (r"^ +(CgroupLimits|NodeEgress): .*\n", ""),
    // The next steps have `skiff kubectl` if the user cannot find kubectl.
    (r"^  skiff.* (kubectl get nodes)$", "  $1"),
    (r"^(Exec(Start|Stop)=:)\S+", "${1}[SKIFF]"),
    (r"(lingering for) \S+", "$1 [USER]"),
    (r"v[\d.]+\+skiff[^\s,]+", "[VERSION]"),
    // These values differ from run to run.
    (r"process \d+", "process [PID]"),
    (r"after [\d.]+ s", "after [DURATION]"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "[TIME]"),
    (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "[UID]"),
    (r"\b[0-9a-f]{12}\b", "[DIGEST]"),
    (r" +\d+(\.\d+)? ?([kMG]|[KMG]i)?B\b", " [SIZE]"),
    (
        r"revision \d+, \d+ objects(.*\n)( +\d+ \S+\n)+",
        "revision [NUMBER], [NUMBER] objects$1  [OBJECTS BY KIND]\n",
    ),
    // The width of a column of sizes depends on their values.
    (r"(\[SIZE\]|USED)  +", "$1  "),
    // The help has blank lines with indentation, which editors would remove from a snapshot.
    (r"^ +$", ""),
];

/// The commands that a test has run so far, each with its exit code and output.
pub struct Transcript<'c> {
    cluster: &'c Cluster,
    filters: Vec<(Regex, &'static str)>,
    /// The value of `$KUBECONFIG`.
    kubeconfig: Option<PathBuf>,
    text: String,
}

impl<'c> Transcript<'c> {
    /// Starts an empty transcript. Its commands run as the cluster's user, in that user's home directory.
    pub fn new(cluster: &'c Cluster) -> Result<Self> {
        let mut filters = Vec::new();
        for (dir, placeholder) in [
            (cluster.data_dir(), "[DATA]"),
            (cluster.run_dir(), "[RUN]"),
            (cluster.home(), "[HOME]"),
        ] {
            filters.push((Regex::new(&regex::escape(&dir.to_string_lossy()))?, placeholder));
        }
        for (pattern, replacement) in FILTERS {
            filters.push((Regex::new(&format!("(?m){pattern}"))?, *replacement));
        }
        Ok(Self {
            cluster,
            filters,
            kubeconfig: None,
            text: String::new(),
        })
    }

    /// Runs `skiff WORDS` and records it, whatever its exit code. Returns the unfiltered output.
    pub fn skiff(&mut self, words: &str) -> Result<Output> {
        let mut command = self.cluster.skiff_command(words)?;
        command.current_dir(self.cluster.home());
        for variable in UNSET {
            command.env_remove(variable);
        }
        if let Some(kubeconfig) = &self.kubeconfig {
            command.env("KUBECONFIG", kubeconfig);
        }
        let output = run(&mut command)?;
        writeln!(self.text, "$ skiff {words}\nexit code: {}", output.code)?;
        for (stream, text) in [("stdout", &output.stdout), ("stderr", &output.stderr)] {
            let text = self.filter(text);
            if !text.is_empty() {
                write!(self.text, "----- {stream} -----\n{text}")?;
            }
        }
        self.text.push('\n');
        Ok(output)
    }

    /// Sets `$KUBECONFIG` for the following commands.
    pub fn export_kubeconfig(&mut self, file: PathBuf) {
        let line = self.filter(&format!("$ export KUBECONFIG={}\n\n", file.display()));
        self.text.push_str(&line);
        self.kubeconfig = Some(file);
    }

    /// Writes a file in the home directory, and records its text.
    pub fn write(&mut self, name: &str, text: &str) -> Result<()> {
        let path = self.cluster.home().join(name);
        std::fs::write(&path, text)?;
        self.cluster.user().own(&path)?;
        Ok(writeln!(self.text, "$ cat >{name}\n{text}")?)
    }

    /// Records a step that the test takes by other means.
    pub fn note(&mut self, sentence: &str) {
        self.text.push_str(&format!("# {sentence}\n\n"));
    }

    fn filter(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (pattern, replacement) in &self.filters {
            text = pattern.replace_all(&text, *replacement).into_owned();
        }
        text
    }

    /// Fails unless the transcript equals `snapshots/NAME.snap`, and prints the difference.
    pub fn check(self, name: &str) -> Result<()> {
        if env::var("CI").is_ok_and(|value| value == "true") {
            // By default, insta writes nothing in CI. These variables would override that.
            for variable in ["INSTA_UPDATE", "INSTA_FORCE_UPDATE", "INSTA_FORCE_PASS"] {
                ensure!(
                    env::var_os(variable).is_none(),
                    "{variable} must not be set with CI=true"
                );
            }
        }
        let mut settings = insta::Settings::new();
        settings.set_snapshot_path(concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/command_line/snapshots"));
        settings.set_prepend_module_to_snapshot(false);
        settings.set_omit_expression(true);
        // The panic of insta becomes an error, because its own advice needs `cargo insta`.
        let compare = || settings.bind(|| insta::assert_snapshot!(name, self.text));
        catch_unwind(AssertUnwindSafe(compare)).map_err(|_| {
            anyhow!(
                "the output differs from {name}.snap, as shown above; if the change is intended, run \
                 `INSTA_UPDATE=always ./test command_line::` and review the result with `git diff`"
            )
        })
    }
}
