//! Checks the commands that the messages of all crates advise against the parser.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::{
    Command, CommandFactory as _,
    error::{ContextKind, ContextValue, ErrorKind},
};
use regex::Regex;

use super::Cli;

/// Returns the product's source files below a directory.
fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let is_product =
            !name.starts_with('.') && name != "target" && !name.trim_end_matches(".rs").ends_with("tests");
        if is_product && path.is_dir() && !path.is_symlink() {
            found.extend(sources(&path));
        } else if is_product && name.ends_with(".rs") {
            found.push(path);
        }
    }
    found
}

/// Returns a file's code without its comments and tests, and with each string on one line.
fn code(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = product
        .lines()
        .map(str::trim_start)
        .filter(|line| !line.starts_with("//"));
    Vec::from_iter(lines).join("\n").replace("\\\n", "")
}

/// Parses an advised command, with a sample for each placeholder. A sentence may name a command without its
/// operands, so those can be missing unless the command `is_complete`.
fn parse(parser: &mut Command, words: &str, is_complete: bool) -> Result<(), String> {
    let sample = |word| match word {
        "CIDR" => "10.0.0.0/16",
        "{object}" => "deploy/web",
        "N" | "NAME" | "NODE" | "SECONDS" => "2",
        _ if str::starts_with(word, '{') => "2",
        _ => word,
    };
    let line = ["skiff"].into_iter().chain(words.split(' ').map(sample));
    let Err(error) = parser.try_get_matches_from_mut(line) else {
        return Ok(());
    };
    let lacks_operand = match error.kind() {
        ErrorKind::DisplayHelp => return Ok(()),
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
        ErrorKind::InvalidValue => {
            error.get(ContextKind::InvalidValue) == Some(&ContextValue::String(String::new()))
        }
        _ => false,
    };
    if lacks_operand && !is_complete {
        Ok(())
    } else {
        Err(error.to_string())
    }
}

#[test]
fn every_advised_command_parses() {
    // These repeat the arguments of an earlier command, or take a command's name from the parser.
    const COMPUTED: [&str; 3] = ["{}", "up {}", "{name}"];
    let mut parser = Cli::command();
    let remedies = Regex::new(r#"remedy!\(\s*"([^"]*)""#).unwrap();
    let mentions = Regex::new(r"`skiff ([^`\n]*)`").unwrap();
    let mut count = 0;
    let mut faults = Vec::new();
    for path in sources(env!("CARGO_MANIFEST_DIR").as_ref()) {
        let code = code(&path);
        for (pattern, is_complete) in [(&remedies, true), (&mentions, false)] {
            for (_, [words]) in pattern.captures_iter(&code).map(|found| found.extract()) {
                count += 1;
                if !COMPUTED.contains(&words)
                    && let Err(error) = parse(&mut parser, words, is_complete)
                {
                    faults.push(format!("{}: `skiff {words}`: {error}", path.display()));
                }
            }
        }
    }
    assert!(count > 200, "only {count} commands were found");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn a_wrong_or_incomplete_command_is_found() {
    let mut parser = Cli::command();
    let mut parse = |words, is_complete| parse(&mut parser, words, is_complete);
    assert!(parse("node remove {id}", true).is_ok() && parse("node remove", false).is_ok());
    assert!(parse("node remove", true).is_err());
    for wrong in ["node erase", "down --all", "node remove first"] {
        assert!(parse(wrong, false).is_err(), "{wrong}");
    }
}
