//! Sorts the flags of a program that skiff stands in for into those that it honours, ignores and refuses.

use std::ffi::OsString;

use anyhow::{Result, bail};
use clap::Parser;

use crate::settings::values::is_listed;

/// Parses the flags that `T` defines, and exits as clap does on a usage error. Of the other flags, those in
/// the list `harmless` are named on standard error. The rest are refused, so a flag of a later Kubernetes
/// fails closed.
pub fn parse<T: Parser>(args: Vec<OsString>, harmless: &str) -> Result<T> {
    let mut command = T::command();
    command.build();
    let mut honoured = vec![OsString::from(command.get_name())];
    // envtest's older templates leave empty arguments.
    let mut words = args.into_iter().filter(|word| !word.is_empty()).peekable();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let flag = text.split('=').next().unwrap_or_default();
        let name = flag.trim_start_matches('-');
        let is_value = name == flag || name.is_empty();
        if is_value || flag == "-h" || command.get_arguments().any(|arg| arg.get_long() == Some(name)) {
            honoured.push(word);
        } else if is_listed(harmless, name) {
            ignore(flag);
            if flag == text {
                words.next_if(|value| !value.as_encoded_bytes().starts_with(b"-"));
            }
        } else {
            bail!(
                "{flag} is not supported, and ignoring it might weaken access control; --help lists the supported flags"
            );
        }
    }
    Ok(T::parse_from(honoured))
}

/// Tells the user that a setting has no effect.
pub fn ignore(setting: &str) {
    eprintln!("skiff: ignoring {setting}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Parser, Debug)]
    struct Known {
        #[arg(long)]
        kept: Vec<String>,
    }

    #[test]
    fn an_ignored_flag_in_any_form_takes_only_its_own_value() {
        let parse = |line: String| parse::<Known>(line.split(' ').map(Into::into).collect(), "v log-*");
        for ignored in [
            "",
            "-v=4",
            "-v 4",
            "--log-a",
            "--log-a=",
            "--log-a=b=c",
            "--log-a b=c",
            "--log-a --v 1",
        ] {
            let known = parse(format!("{ignored} --kept=a {ignored} --kept - {ignored}"));
            assert_eq!(known.unwrap().kept, ["a", "-"], "{ignored}");
            assert!(parse(format!("{ignored} --strict")).is_err(), "{ignored}");
        }
    }
}
