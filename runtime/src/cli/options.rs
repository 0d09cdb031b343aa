//! Parses a command line as runc's library does: options with one or two dashes, and values after `=` or in
//! the next word.
//!
//! The parser is hand-written because every invocation pays for it: a library that first builds a model of
//! all commands took 0.2 ms and a sixth of the memory of a container start.

use std::{
    ffi::{OsStr, OsString},
    fmt::Write as _,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    str::FromStr,
};

/// An option: its name, its letter (or ""), its value's name ("" for a flag), and its help text.
pub(super) type OptionSpec = (&'static str, &'static str, &'static str, &'static str);

/// The syntax of a command.
#[derive(Debug)]
pub(super) struct CommandSpec {
    pub name: &'static str,
    /// The operands, as the help shows them.
    pub operands: &'static str,
    /// The description for the help.
    pub about: &'static str,
    pub options: &'static [OptionSpec],
    /// The minimum and maximum number of operands.
    pub count: (usize, usize),
    /// Whether options end at the first operand, because the rest may belong to another program.
    pub in_order: bool,
}

/// The reason why parsing yields no command to run.
#[derive(Debug)]
pub(super) enum EarlyExit {
    /// Help was requested; holds the text.
    Help(String),
    /// A usage error, in runc's wording.
    Usage(String),
    /// There is no such command.
    Unknown(String),
    Version,
}

/// The parsed options and operands of a command.
#[derive(Debug)]
pub(super) struct ParsedArgs {
    options: Vec<(&'static str, OsString)>,
    pub operands: Vec<OsString>,
}

impl CommandSpec {
    /// Parses `words` up to their end, or to the first operand if options end there; the rest are operands.
    pub fn read(&self, program: &str, words: &[OsString]) -> Result<ParsedArgs, EarlyExit> {
        let mut given = ParsedArgs {
            options: Vec::new(),
            operands: Vec::new(),
        };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match word.as_bytes() {
                b"--" => {
                    given.operands.extend(words.by_ref().cloned());
                }
                [b'-', _, ..] => self.option(word, &mut words, &mut given, program)?,
                _ => {
                    given.operands.push(word.clone());
                    if self.in_order {
                        given.operands.extend(words.by_ref().cloned());
                    }
                }
            }
        }
        let (least, most) = self.count;
        let found = given.operands.len();
        if found < least || found > most {
            let how = if least == most {
                format!("exactly {least}")
            } else if found < least {
                format!("a minimum of {least}")
            } else {
                format!("a maximum of {most}")
            };
            return Err(EarlyExit::Usage(format!(
                "{program}: {:?} requires {how} argument(s)",
                self.name
            )));
        }
        Ok(given)
    }

    fn option<'a>(
        &self,
        word: &OsStr,
        words: &mut impl Iterator<Item = &'a OsString>,
        given: &mut ParsedArgs,
        program: &str,
    ) -> Result<(), EarlyExit> {
        let bytes = word.as_bytes();
        let bare = bytes.strip_prefix(b"--").unwrap_or(&bytes[1..]);
        let equals = bare.iter().position(|b| *b == b'=');
        let (name, value) = match equals {
            Some(at) => (&bare[..at], Some(&bare[at + 1..])),
            None => (bare, None),
        };
        if matches!(name, b"help" | b"h") {
            return Err(EarlyExit::Help(self.help(program)));
        }
        if let Some(choice) = self.choice(name) {
            return given.take(choice, value.map(OsStr::from_bytes), words);
        }
        // The word can only be bundled short options, of which the last may have its value attached.
        let unknown = || {
            let name = String::from_utf8_lossy(name);
            EarlyExit::Usage(format!("flag provided but not defined: -{name}"))
        };
        if bytes.starts_with(b"--") {
            return Err(unknown());
        }
        for at in 0..bare.len() {
            let choice = self.choice(&bare[at..=at]).ok_or_else(unknown)?;
            let behind = &bare[at + 1..];
            if !choice.2.is_empty() {
                let value = (!behind.is_empty()).then(|| OsStr::from_bytes(behind));
                return given.take(choice, value, words);
            }
            given.take(choice, None, words)?;
        }
        Ok(())
    }

    fn choice(&self, name: &[u8]) -> Option<&'static OptionSpec> {
        self.options.iter().find(|(long, short, ..)| {
            name == long.as_bytes() || (!short.is_empty() && name == short.as_bytes())
        })
    }

    /// Formats the help in runc's layout.
    pub fn help(&self, program: &str) -> String {
        let name = format!("{program} {}", self.name);
        let name = name.trim_end();
        let mut text = format!("NAME:\n   {name} - {}\n\nUSAGE:\n   {name}", self.about);
        if !self.options.is_empty() {
            text.push_str(if self.name.is_empty() {
                " [global options]"
            } else {
                " [command options]"
            });
        }
        let _ = write!(text, " {}", self.operands);
        text.truncate(text.trim_end().len());
        if !self.options.is_empty() {
            text.push_str("\n\nOPTIONS:");
        }
        for (long, short, value, about) in self.options {
            let mut left = format!("--{long}");
            if !short.is_empty() {
                let _ = write!(left, ", -{short}");
            }
            if !value.is_empty() {
                let _ = write!(left, " {value}");
            }
            let _ = write!(text, "\n   {left:<34} {about}");
        }
        text
    }
}

impl ParsedArgs {
    fn take<'a>(
        &mut self,
        choice: &'static OptionSpec,
        value: Option<&OsStr>,
        words: &mut impl Iterator<Item = &'a OsString>,
    ) -> Result<(), EarlyExit> {
        let (long, _, kind, _) = choice;
        let value = if kind.is_empty() {
            match value.map(OsStr::as_bytes) {
                None | Some(b"true" | b"1" | b"t") => OsString::new(),
                // A false flag counts as absent.
                Some(b"false" | b"0" | b"f") => return Ok(()),
                Some(other) => return Err(wrong(long, &String::from_utf8_lossy(other), "not true or false")),
            }
        } else {
            value
                .map(OsStr::to_owned)
                .or_else(|| words.next().cloned())
                .ok_or_else(|| EarlyExit::Usage(format!("flag needs an argument: -{long}")))?
        };
        self.options.push((*long, value));
        Ok(())
    }

    /// Whether an option was given.
    pub fn has(&self, name: &str) -> bool {
        self.options.iter().any(|(long, _)| *long == name)
    }

    fn last(&self, name: &str) -> Option<&OsString> {
        self.options
            .iter()
            .rev()
            .find(|(long, _)| *long == name)
            .map(|(_, value)| value)
    }

    /// Returns the value of an option; the last occurrence wins.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.last(name).map(PathBuf::from)
    }

    pub fn text(&self, name: &str) -> Result<Option<String>, EarlyExit> {
        self.last(name).map(|value| utf8(name, value)).transpose()
    }

    /// Returns the value of an option that must be one of `words`; the first is the default.
    pub fn word(&self, name: &str, words: &[&str]) -> Result<String, EarlyExit> {
        match self.text(name)? {
            None => Ok(words[0].to_owned()),
            Some(word) if words.contains(&word.as_str()) => Ok(word),
            Some(word) => Err(wrong(name, &word, &format!("not one of {}", words.join(", ")))),
        }
    }

    pub fn number<T: FromStr<Err: std::fmt::Display>>(&self, name: &str) -> Result<Option<T>, EarlyExit> {
        self.text(name)?.map(|text| parse(name, &text)).transpose()
    }

    /// Returns all values of a repeatable option.
    pub fn all(&self, name: &str) -> Result<Vec<String>, EarlyExit> {
        let values = self.options.iter().filter(|(long, _)| *long == name);
        values.map(|(_, value)| utf8(name, value)).collect()
    }

    pub fn numbers<T: FromStr<Err: std::fmt::Display>>(&self, name: &str) -> Result<Vec<T>, EarlyExit> {
        self.all(name)?.iter().map(|text| parse(name, text)).collect()
    }

    /// Returns the operand at index `at`, which must exist.
    pub fn operand(&self, at: usize) -> Result<String, EarlyExit> {
        utf8("", &self.operands[at])
    }

    /// Returns the operands from index `at` on.
    pub fn operands_from(&self, at: usize) -> Result<Vec<String>, EarlyExit> {
        self.operands[at..].iter().map(|word| utf8("", word)).collect()
    }
}

fn utf8(name: &str, value: &OsStr) -> Result<String, EarlyExit> {
    match value.to_str() {
        Some(text) => Ok(text.to_owned()),
        None => Err(wrong(name, &value.to_string_lossy(), "not UTF-8")),
    }
}

fn parse<T: FromStr<Err: std::fmt::Display>>(name: &str, text: &str) -> Result<T, EarlyExit> {
    text.trim()
        .parse()
        .map_err(|e: T::Err| wrong(name, text, &e.to_string()))
}

fn wrong(name: &str, value: &str, why: &str) -> EarlyExit {
    if name.is_empty() {
        return EarlyExit::Usage(format!("invalid argument {value:?}: {why}"));
    }
    EarlyExit::Usage(format!("invalid value {value:?} for flag -{name}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORM: CommandSpec = CommandSpec {
        name: "make",
        operands: "ID [WORD...]",
        about: "Makes it.",
        options: &[
            ("bundle", "b", "PATH", "Where."),
            ("detach", "d", "", "Do not wait."),
            ("tty", "t", "", "A terminal."),
            ("count", "", "NUMBER", "How many."),
        ],
        count: (1, 3),
        in_order: true,
    };

    fn read(words: &[&str]) -> Result<ParsedArgs, String> {
        let words: Vec<OsString> = words.iter().map(OsString::from).collect();
        FORM.read("x", &words).map_err(|stop| match stop {
            EarlyExit::Help(text) | EarlyExit::Usage(text) | EarlyExit::Unknown(text) => text,
            EarlyExit::Version => String::new(),
        })
    }

    #[test]
    fn an_option_is_read_in_every_way_it_is_written() {
        for words in [
            &["--bundle", "/b", "id"][..],
            &["--bundle=/b", "id"],
            &["-bundle", "/b", "id"],
            &["-bundle=/b", "id"],
            &["-b", "/b", "id"],
            &["-b=/b", "id"],
            &["-b/b", "id"],
            &["-dtb", "/b", "id"],
            &["--bundle", "/a", "--bundle", "/b", "--", "id"],
        ] {
            let given = read(words).unwrap();
            assert_eq!(given.path("bundle"), Some("/b".into()), "{words:?}");
            assert_eq!(given.operand(0).unwrap(), "id");
            assert_eq!(given.has("tty"), words[0] == "-dtb");
        }
    }

    #[test]
    fn what_follows_the_first_operand_is_not_looked_at() {
        let given = read(&["--detach", "id", "-x", "--help"]).unwrap();
        assert_eq!(given.operands_from(1).unwrap(), ["-x", "--help"]);
    }

    #[test]
    fn a_number_may_be_negative_and_a_flag_false() {
        let given = read(&["--count", "-1", "--detach=false", "id"]).unwrap();
        assert_eq!(given.number::<i64>("count").unwrap(), Some(-1));
        assert!(!given.has("detach"));
    }

    #[test]
    fn mistakes_are_told_in_the_words_of_runc() {
        for (words, told) in [
            (
                &["--no-such", "id"][..],
                "flag provided but not defined: -no-such",
            ),
            (&["-dx", "id"], "flag provided but not defined: -dx"),
            (&["--bundle"], "flag needs an argument: -bundle"),
            (
                &["--detach=maybe", "id"],
                "invalid value \"maybe\" for flag -detach",
            ),
            (&[], "x: \"make\" requires a minimum of 1 argument(s)"),
            (
                &["1", "2", "3", "4"],
                "x: \"make\" requires a maximum of 3 argument(s)",
            ),
        ] {
            let text = read(words).unwrap_err();
            assert!(text.starts_with(told), "{words:?}: {text}");
        }
        let given = read(&["--count", "many", "id"]).unwrap();
        assert!(given.number::<i64>("count").is_err() && given.word("count", &["few"]).is_err());
    }

    #[test]
    fn help_names_every_option() {
        let text = read(&["--help"]).unwrap_err();
        assert!(
            text.starts_with(
                "NAME:\n   x make - Makes it.\n\nUSAGE:\n   x make [command options] ID [WORD...]\n"
            ),
            "{text}"
        );
        assert!(
            text.contains("--bundle, -b PATH") && text.contains("--count NUMBER"),
            "{text}"
        );
    }
}
