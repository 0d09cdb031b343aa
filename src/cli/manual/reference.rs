//! Generates `docs/reference/commands.md` from the clap definitions, and checks that the page is current.

use std::fmt::Write as _;

use clap::{Arg, ArgAction, Command, CommandFactory as _};

use crate::{cli::Cli, settings::config_keys};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/commands.md");
/// If this variable is set, the test rewrites the page.
const UPDATE: &str = "SKIFF_UPDATE_REFERENCE";

/// Escapes help text for a Markdown table cell. Code spans keep everything but `|`.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut in_code = false;
    for character in text.chars() {
        in_code ^= character == '`';
        if character == '|' || (!in_code && "\\*<[$".contains(character)) {
            escaped.push('\\');
        }
        escaped.push(if character == '\n' { ' ' } else { character });
    }
    escaped
}

fn code_list(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| format!("`{item}`")).collect();
    items.join(", ")
}

/// Returns an argument's table row: its spelling, its help with the values that it accepts, and its default.
fn row(arg: &Arg) -> String {
    let takes_values = arg.get_action().takes_values();
    let value = arg.get_value_names().and_then(<[_]>::first);
    let value = value.map_or_else(|| arg.get_id().as_str().to_uppercase(), ToString::to_string);
    let short = arg.get_short().map(|short| format!("-{short}, "));
    let short = short.unwrap_or_default();
    let name = match arg.get_long() {
        Some(long) if takes_values => format!("{short}--{long} {value}"),
        Some(long) => format!("{short}--{long}"),
        None => value,
    };

    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    // A default that depends on the machine is described at the end of the help text.
    let described = help
        .strip_suffix(']')
        .and_then(|help| help.rsplit_once(" [default: "));
    let (help, default) = match described {
        Some((help, default)) => (help, escape(default)),
        None if takes_values => {
            let defaults = arg.get_default_values().iter().filter(|value| !value.is_empty());
            (&*help, code_list(defaults.map(|value| value.display())))
        }
        None => (&*help, String::new()),
    };

    let mut sentences = vec![help.to_owned()];
    let choices = arg.get_possible_values();
    if choices.iter().any(|choice| choice.get_help().is_some()) {
        sentences.extend(choices.iter().map(|choice| {
            let help = choice.get_help().map(ToString::to_string).unwrap_or_default();
            format!("`{}`: {help}", choice.get_name())
        }));
    } else if takes_values && !choices.is_empty() {
        let names = choices.iter().map(clap::builder::PossibleValue::get_name);
        sentences.push(format!("Values: {}", code_list(names)));
    }
    if matches!(arg.get_action(), ArgAction::Append) && !arg.is_positional() && !help.contains("repeat") {
        sentences.push("May be repeated".to_owned());
    }
    sentences.extend(
        arg.get_env()
            .map(|name| format!("Environment: `{}`", name.display())),
    );
    sentences.retain(|sentence| !sentence.is_empty());
    format!(
        "| {} | {} | {default} |\n",
        escape(&format!("`{name}`")),
        escape(&sentences.join(". "))
    )
}

fn table<'a>(args: impl IntoIterator<Item = &'a Arg>) -> String {
    let rows: String = args.into_iter().map(row).collect();
    if rows.is_empty() {
        return rows;
    }
    format!("\n| argument | description | default |\n| --- | --- | --- |\n{rows}")
}

/// Returns the documented arguments of a command, without `--help` and `--version`.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| {
        let is_built_in = matches!(arg.get_action(), ArgAction::Help | ArgAction::Version);
        !arg.is_hide_set() && !is_built_in
    })
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    let all = command.get_subcommands();
    all.filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

fn about(command: &Command) -> String {
    escape(&command.get_about().map(ToString::to_string).unwrap_or_default())
}

/// Writes the section of a command, then those of its subcommands. Flags among `settings` are only named.
fn describe(
    page: &mut String,
    root: &Command,
    parent: &str,
    command: &Command,
    settings: &[(&str, Vec<&Arg>)],
) {
    let path = format!("{parent} {}", command.get_name());
    let is_global = |arg: &Arg| arguments(root).any(|global| global.get_id() == arg.get_id());
    let mut own: Vec<_> = arguments(command).filter(|arg| !is_global(arg)).collect();
    let mut usage = path.clone();
    if own.iter().any(|arg| !arg.is_positional()) {
        usage.push_str(" [FLAGS]");
    }
    for positional in own.iter().filter(|arg| arg.is_positional()) {
        let separator = if positional.is_last_set() { " --" } else { "" };
        write!(usage, "{separator} {positional}").unwrap();
    }
    if command.has_subcommands() {
        let is_required = command.is_subcommand_required_set();
        usage.push_str(if is_required { " <COMMAND>" } else { " [COMMAND]" });
    }
    write!(page, "\n### {path}\n\n`{usage}`\n\n{}.", about(command)).unwrap();
    if command.get_all_aliases().next().is_some() {
        write!(page, " Alias: {}.", code_list(command.get_all_aliases())).unwrap();
    }
    let is_in_every_group = |long: &&str| {
        let mut groups = settings.iter();
        groups.all(|(_, group)| group.iter().any(|arg| arg.get_long() == Some(long)))
    };
    for (title, group) in settings {
        let rows: Vec<_> = group.iter().copied().map(row).collect();
        let (shared, rest): (Vec<_>, Vec<_>) = own.iter().partition(|arg| rows.contains(&row(arg)));
        own = rest;
        let link = format!("[{title} settings](#{title}-settings)");
        let shared: Vec<_> = shared.iter().filter_map(|arg| arg.get_long()).collect();
        let absent = group.iter().filter_map(|arg| arg.get_long());
        let absent = absent.filter(|long| !command.get_arguments().any(|arg| arg.get_long() == Some(long)));
        let absent: Vec<_> = absent.collect();
        let flags = |names: &[&str]| code_list(names.iter().map(|long| format!("--{long}")));
        if absent.is_empty() {
            write!(page, " Takes all {link}.").unwrap();
        } else if absent.len() < shared.len() {
            write!(page, " Takes all {link} except {}.", flags(&absent)).unwrap();
        } else if !shared.iter().all(is_in_every_group) {
            write!(page, " Takes these {link}: {}.", flags(&shared)).unwrap();
        }
    }
    writeln!(page).unwrap();
    page.push_str(&table(own));
    for subcommand in subcommands(command) {
        describe(page, root, &path, subcommand, settings);
    }
}

fn render() -> String {
    let mut root = Cli::command();
    root.build();
    let keys = config_keys();
    let settings = ["server", "agent"].map(|name| {
        let is_key =
            |arg: &&Arg| !arg.is_global_set() && arg.get_long().is_some_and(|long| keys.contains(long));
        let command = root.find_subcommand(name).unwrap();
        (name, arguments(command).filter(is_key).collect::<Vec<_>>())
    });

    let mut page = format!(
        "# CLI and configuration reference\n\n\
         <!-- Generated from the clap definitions. To update: {UPDATE}=1 cargo test --workspace --bin skiff reference -->\n\n\
         | command | description |\n| --- | --- |\n"
    );
    for command in subcommands(&root) {
        let name = command.get_name();
        writeln!(page, "| [`skiff {name}`](#skiff-{name}) | {} |", about(command)).unwrap();
    }
    write!(
        page,
        "\n## Global flags\n\nEvery command takes these flags, and `--help` and `--version`. \
         For `skiff kubectl` and `skiff oci`, put them before the command.\n{}\n\
         ## Configuration file\n\n\
         The keys of the YAML file are the settings below without the leading `--`, and `data-dir` and `run-dir`.\n\
         A flag overrides the environment, which overrides the file. Use a list for a repeated flag, and `true` or `false` for a flag\n\
         without a value. A relative path starts at the file's directory. An unknown key is an error.\n\
         [Settings](settings.md) says which values a later start remembers.\n\
         All commands read the two directories; the other keys apply to {}.\n\
         [Install](../guides/install.md#configuration-file) has an example.\n",
        table(arguments(&root)),
        code_list(["up", "with", "server", "agent", "install", "image", "check", "config"]),
    )
    .unwrap();
    for (name, group) in &settings {
        let title = name[..1].to_uppercase() + &name[1..];
        write!(page, "\n### {title} settings\n{}", table(group.iter().copied())).unwrap();
    }
    page.push_str("\n## Commands\n");
    for command in subcommands(&root) {
        describe(&mut page, &root, "skiff", command, &settings);
    }
    page
}

#[test]
fn the_reference_page_is_current() {
    let page = render();
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(PAGE).is_ok_and(|text| text == page),
        "docs/reference/commands.md is stale; run `{UPDATE}=1 cargo test --workspace --bin skiff reference`"
    );
}

#[test]
fn help_text_cannot_break_a_table_or_turn_into_markup() {
    assert_eq!(escape("a|b net.* X<1 `c|d*<`"), r"a\|b net.\* X\<1 `c\|d*<`");
}
