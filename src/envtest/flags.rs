//! Separates the flags that a stand-in defines from the other flags of the program that it stands in for.

use std::ffi::OsString;

use clap::Parser;

use super::judge::Flag;

/// Parses the flags that `T` defines, and exits as clap does on a usage error. Returns the other flags too.
/// One without a value has `true`.
pub fn parse<T: Parser>(args: Vec<OsString>) -> (T, Vec<Flag>) {
    let mut command = T::command();
    command.build();
    let mut honoured = vec![OsString::from(command.get_name())];
    let mut others = Vec::new();
    // envtest's older templates leave empty arguments.
    let mut words = args.into_iter().filter(|word| !word.is_empty()).peekable();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let flag = text.split('=').next().unwrap_or_default();
        let name = flag.trim_start_matches('-');
        let is_value = name == flag || name.is_empty();
        if is_value || flag == "-h" || command.get_arguments().any(|arg| arg.get_long() == Some(name)) {
            honoured.push(word);
        } else if let Some((_, value)) = text.split_once('=') {
            others.push((name.to_owned(), value.to_owned()));
        } else {
            let value = words.next_if(|value| !value.as_encoded_bytes().starts_with(b"-"));
            let value = value.unwrap_or("true".into());
            others.push((name.to_owned(), value.to_string_lossy().into_owned()));
        }
    }
    (T::parse_from(honoured), others)
}

/// Tells the user that a setting has no effect.
pub fn ignore(setting: &str) {
    eprintln!("skiff: ignoring {setting}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Parser, Debug)]
    struct KnownFlags {
        #[arg(long)]
        kept: Vec<String>,
    }

    #[test]
    fn another_flag_in_any_form_takes_only_its_own_value() {
        for (other, expected) in [
            ("", ""),
            ("-v=4", "v:4 "),
            ("-v 4", "v:4 "),
            ("--log-a", "log-a:true "),
            ("--log-a=", "log-a: "),
            ("--log-a=b=c", "log-a:b=c "),
            ("--log-a b=c", "log-a:b=c "),
            ("--log-a --v 1", "log-a:true v:1 "),
        ] {
            let line = format!("{other} --kept=a {other} --kept - {other}");
            let (known, others) = parse::<KnownFlags>(line.split(' ').map(Into::into).collect());
            assert_eq!(known.kept, ["a", "-"], "{other}");
            let others = Vec::from_iter(others.iter().map(|(name, value)| format!("{name}:{value} ")));
            assert_eq!(others.concat(), expected.repeat(3));
        }
    }
}
