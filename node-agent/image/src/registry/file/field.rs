//! Typed access to the values of `registries.yaml`, with errors that name the key and the line.
//!
//! Errors never quote a value. A key can hold a secret too: `{password:hunter2}` is one key, and
//! `{password: hunter,2}` is two. So a key is quoted only if it has the form of a name.

use std::{collections::BTreeMap, fmt::Display};

use skiff_formats::yaml::{self, Content, Node, SyntaxError};

use super::{FILE_KEYS, HOST_KEYS, LOGIN_KEYS, MIRROR_KEYS, RegistriesError, Result, TLS_KEYS};
use crate::check_registry;

/// Stands in an error for a key that may be part of a secret.
const WITHHELD: &str = "(not shown)";

/// A place in the file, and its value if it has one.
pub(super) struct Field<'n> {
    /// The keys that lead here, as an error shows them.
    path: Vec<String>,
    line: usize,
    /// `None` if the key is absent or null, which k3s does not tell apart.
    content: Option<&'n Content>,
}

impl<'n> Field<'n> {
    pub fn root(document: Option<&'n Node>) -> Self {
        Self {
            path: Vec::new(),
            line: document.map_or(1, |node| node.line),
            content: document.map(|node| &node.content),
        }
    }

    fn child(&self, name: Option<String>, line: usize, value: Option<&'n Node>) -> Self {
        Self {
            path: self.path.iter().cloned().chain(name).collect(),
            line,
            content: value
                .map(|node| &node.content)
                .filter(|content| **content != Content::Null),
        }
    }

    pub fn is_set(&self) -> bool {
        self.content.is_some()
    }

    pub fn line(&self) -> usize {
        self.line
    }

    pub fn key(&self) -> String {
        join(&self.path)
    }

    /// Returns a scalar as it was written, so that the password `0123` is not a number.
    pub fn text(&self) -> Result<Option<&'n str>> {
        match self.content {
            None => Ok(None),
            // A string differs from its text only with the tag `!!binary`.
            Some(Content::Scalar { text, value }) => Ok(Some(value.as_str().unwrap_or(text))),
            Some(_) => Err(self.wrong_type("text")),
        }
    }

    /// Returns one of YAML's booleans, which may be in quotes and in any case.
    pub fn switch(&self) -> Result<Option<bool>> {
        let switch = match self.content {
            None => return Ok(None),
            Some(Content::Scalar { text, .. }) => yaml::boolean(&text.trim().to_lowercase()),
            Some(_) => None,
        };
        switch.map(Some).ok_or_else(|| self.wrong_type("true or false"))
    }

    pub fn items(&self) -> Result<Vec<Self>> {
        match self.content {
            None => Ok(Vec::new()),
            Some(Content::Sequence(items)) => Ok(items
                .iter()
                .map(|item| self.child(None, item.line, Some(item)))
                .collect()),
            Some(_) => Err(self.wrong_type("a list")),
        }
    }

    /// Returns the value of each of `names`, and refuses other keys.
    pub fn fields<const N: usize>(&self, names: [&str; N]) -> Result<[Self; N]> {
        let entries = self.entries()?;
        for (index, (key, _)) in entries.iter().enumerate() {
            if !key.text().is_some_and(|name| names.contains(&name)) {
                return Err(self.unknown_key(entries, index, &names));
            }
        }
        let mut found = self.by_name(|name| Some(name.to_owned()))?;
        Ok(names.map(|name| {
            let absent = || self.child(Some(name.to_owned()), self.line, None);
            found.remove(name).unwrap_or_else(absent)
        }))
    }

    /// Returns the entries of a mapping whose keys are registries, sorted by name.
    pub fn hosts(&self) -> Result<BTreeMap<&'n str, Self>> {
        self.by_name(|host| Some(show_host(host)))
    }

    /// Returns the entries of a mapping whose keys are regular expressions, sorted by their text.
    pub fn patterns(&self) -> Result<BTreeMap<&'n str, Self>> {
        self.by_name(|_| None)
    }

    fn entries(&self) -> Result<&'n [(Node, Node)]> {
        match self.content {
            None => Ok(&[]),
            Some(Content::Mapping(entries)) => Ok(entries),
            Some(_) => Err(self.wrong_type("a mapping (`key: value`)")),
        }
    }

    /// Returns the entries of a mapping, and refuses a repeated key. `show` gives a key's part of the path.
    fn by_name(&self, show: fn(&str) -> Option<String>) -> Result<BTreeMap<&'n str, Self>> {
        let mut fields = BTreeMap::<_, Self>::new();
        for (key, value) in self.entries()? {
            let Some(name) = key.text() else {
                return Err(self.child(None, key.line, None).invalid("a key must be text"));
            };
            let field = self.child(show(name), key.line, Some(value));
            if let Some(first) = fields.get(name) {
                return Err(field.invalid(format!("the key is already set in line {}", first.line)));
            }
            fields.insert(name, field);
        }
        Ok(fields)
    }

    /// Returns a warning about this field.
    pub fn describe(&self, remark: &str) -> String {
        format!("line {}: {}: {remark}", self.line, self.key())
    }

    pub fn invalid(&self, reason: impl Display) -> RegistriesError {
        invalid_at(self.line, format!("{}: {reason:#}", self.key()))
    }

    pub fn wrong_type(&self, expected: &'static str) -> RegistriesError {
        let found = match self.content {
            None | Some(Content::Null) => "empty".to_owned(),
            Some(Content::Sequence(_)) => "a list".to_owned(),
            Some(Content::Mapping(_)) => "a mapping".to_owned(),
            Some(Content::Scalar { text, .. }) => match key_without_space(text) {
                Some(key) => format!("text; put a space after `{key}:`"),
                None => "text".to_owned(),
            },
        };
        let key = self.key();
        invalid_at(self.line, format!("{key} must be {expected}, but it is {found}"))
    }

    fn unknown_key(&self, entries: &[(Node, Node)], index: usize, names: &[&str]) -> RegistriesError {
        let (key, value) = &entries[index];
        let text = key.text().unwrap_or_default();
        let is_null = value.content == Content::Null;
        let follows_secret = entries[..index].iter().any(|(earlier, value)| {
            value.line == key.line && matches!(earlier.text(), Some("password" | "auth" | "identity_token"))
        });
        let is_login = names == LOGIN_KEYS;
        let valid = format!("the valid keys are {}", names.join(", "));
        let (name, advice) = if let Some(known) = key_without_space(text) {
            (
                format!("\"{known}:...\""),
                "put a space after the colon".to_owned(),
            )
        } else if is_login && follows_secret {
            let advice = format!("put a secret that contains a comma in quotes; {valid}");
            (WITHHELD.to_owned(), advice)
        } else if is_word(text) && !(is_login && is_null) {
            (format!("{text:?}"), valid)
        } else if is_login || is_null {
            (WITHHELD.to_owned(), valid)
        } else {
            // A registry's entry is often indented too little or too much.
            (show_host(text), valid)
        };
        invalid_at(
            key.line,
            format!("unknown key {name} in {}; {advice}", self.key()),
        )
    }
}

/// Converts an error of the YAML reader. Its path ends before the first key that the format lacks.
pub(super) fn syntax_error(error: SyntaxError) -> RegistriesError {
    let show = |(depth, key): (usize, &String)| match depth {
        1 => Some(show_host(key)),
        _ => known_keys().find(|known| known == key).map(str::to_owned),
    };
    let key = join(&Vec::from_iter(error.keys.iter().enumerate().map_while(show)));
    invalid_at(error.line, format!("invalid YAML in {key}: {}", error.problem))
}

fn invalid_at(line: usize, problem: String) -> RegistriesError {
    RegistriesError::Invalid { line, problem }
}

fn join(path: &[String]) -> String {
    if path.is_empty() {
        return "the file".to_owned();
    }
    path.join(".")
}

fn known_keys() -> impl Iterator<Item = &'static str> {
    let keys = [&FILE_KEYS[..], &MIRROR_KEYS, &HOST_KEYS, &LOGIN_KEYS, &TLS_KEYS];
    keys.concat().into_iter()
}

/// Returns the key with which a text such as `password:hunter2` begins.
fn key_without_space(text: &str) -> Option<&'static str> {
    let (start, _) = text.split_once(':')?;
    known_keys().find(|known| *known == start)
}

fn is_word(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
}

/// Quotes the name of a registry, unless it is malformed, as one with credentials in it is.
fn show_host(host: &str) -> String {
    if check_registry(host).is_ok() && key_without_space(host).is_none() {
        format!("{host:?}")
    } else {
        WITHHELD.to_owned()
    }
}
