//! End-to-end tests of the behaviour that users rely on. Declare them with `cases!`: this binary has its own
//! `main`, so it would leave out a `#[test]` function.

mod autoscaling;
mod backups;
mod clients;
mod command_line;
mod development;
mod faults;
mod host_paths;
mod images;
mod ingress;
mod kubectl;
mod lifecycle;
mod machines;
mod members;
mod monitoring;
mod nodes;
mod operators;
mod pods;
mod repair;
mod safety;
mod scale;
mod selection;
mod sleep;
mod storage;
mod support_bundle;
mod upgrade;
mod workloads;

use std::process::ExitCode;

fn main() -> ExitCode {
    if let Ok(task) = std::env::var(faults::load::LOAD_VARIABLE) {
        faults::load::act_as_client(&task);
        return ExitCode::SUCCESS;
    }
    skiff_tests::run_cases(&selection::SELECTION)
}

/// Fails unless the text has all these parts.
fn has(text: &str, parts: &[&str]) -> anyhow::Result<()> {
    let missing: Vec<_> = parts.iter().filter(|part| !text.contains(*part)).collect();
    anyhow::ensure!(missing.is_empty(), "{missing:?} is missing in\n{text}");
    Ok(())
}

/// Fails unless the first line of a table has exactly these headings.
fn has_columns(table: &str, columns: &str) -> anyhow::Result<()> {
    let heading = table.lines().next().unwrap_or_default();
    let found: Vec<&str> = heading
        .split("  ")
        .map(str::trim)
        .filter(|cell| !cell.is_empty())
        .collect();
    anyhow::ensure!(
        found == columns.split(',').collect::<Vec<_>>(),
        "{columns} was expected of\n{table}"
    );
    Ok(())
}

/// Fails unless both are equal.
fn same<T: PartialEq + std::fmt::Debug>(found: T, expected: T) -> anyhow::Result<()> {
    anyhow::ensure!(found == expected, "{expected:?} was expected, not {found:?}");
    Ok(())
}
