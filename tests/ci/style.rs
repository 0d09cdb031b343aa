//! Checks the rules of style for which Clippy has no lint, in the text of every Rust file.

use std::{fs, path::Path};

use regex::Regex;

struct Ban {
    pattern: &'static str,
    advice: &'static str,
    /// The folders that the ban does not cover.
    exempt: &'static [&'static str],
    /// A line that breaks the rule.
    example: &'static str,
}

/// The home of the facts, and the tests that state them independently.
const FACTS: &[&str] = &["lib/objects", "tests"];

const BANS: [Ban; 8] = [
    Ban {
        pattern: r"#\[(async_trait::)?async_trait",
        advice: "return a `BoxFuture`; docs/internals/profiling.md, \"Builds\", has the reason",
        exempt: &[],
        example: "#[async_trait]",
    },
    Ban {
        pattern: r"\.filter\(\|(_\w*|\(\))\|",
        advice: "write `if`",
        exempt: &[],
        example: "attempt.filter(|_| is_indexed)",
    },
    Ban {
        pattern: r"\bfn of(_\w+)?[(<]",
        advice: "call it `new`, `from_…` or after what it does",
        exempt: &[],
        example: "pub fn of_pod(pod: &Pod)",
    },
    Ban {
        pattern: r"\b(enum|struct|type) (Verdict|Hold)\b",
        advice: "name the type for its role",
        exempt: &[],
        example: "enum Verdict {",
    },
    Ban {
        pattern: r"^\s*/// (What|Who) ",
        advice: "start with a verb or with the thing's name",
        exempt: &[],
        example: "    /// What a probe found.",
    },
    Ban {
        pattern: r#""Succeeded" \| "Failed"|"Failed" \| "Succeeded""#,
        advice: "use skiff_objects::PodFacts::has_ended",
        exempt: FACTS,
        example: r#"matches!(phase, "Succeeded" | "Failed")"#,
    },
    Ban {
        pattern: r#"== "Ready" &&.*"True"|\("Ready", "True"\)\s*($|[.;)&|{])"#,
        advice: "use skiff_objects::Conditions::is_ready",
        exempt: FACTS,
        example: r#"c.type_ == "Ready" && c.status == "True""#,
    },
    Ban {
        pattern: r#"(spec\.|\["spec"\]\[")(type"[\])] [=!]= "ExternalName"|clusterIP"[\])] [=!]= "None")"#,
        advice: "use skiff_objects::ServiceFacts",
        exempt: FACTS,
        example: r#"service["spec"]["clusterIP"] == "None""#,
    },
];

/// Collects the Rust files below `dir`, each with its text.
fn read_sources(dir: &Path, found: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_dir() && name != "target" && !name.starts_with('.') {
            read_sources(&path, found);
        } else if name.ends_with(".rs") && !path.ends_with(file!()) {
            let relative = path.strip_prefix(env!("CARGO_MANIFEST_DIR")).unwrap();
            found.push((relative.display().to_string(), fs::read_to_string(&path).unwrap()));
        }
    }
}

#[test]
fn no_source_breaks_a_ban() {
    let mut sources = Vec::new();
    read_sources(Path::new(env!("CARGO_MANIFEST_DIR")), &mut sources);
    assert!(sources.iter().any(|(path, _)| path == "src/main.rs"));
    let mut faults = Vec::new();
    for ban in BANS {
        let pattern = Regex::new(&format!("(?m){}", ban.pattern)).unwrap();
        assert!(pattern.is_match(ban.example), "{}", ban.example);
        for (path, text) in &sources {
            if ban
                .exempt
                .iter()
                .any(|folder| Path::new(path).starts_with(folder))
            {
                continue;
            }
            for found in pattern.find_iter(text) {
                let line = text[..found.end()].lines().count();
                faults.push(format!("{path}:{line}: {}", ban.advice));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
