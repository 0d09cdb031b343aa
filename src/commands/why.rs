//! `skiff why`: prints the diagnosis that the dashboard also shows.

use anyhow::{Context as _, Result, anyhow};

use super::{inspect::Access, with::diagnostics};
use crate::{
    args::WhyArgs,
    choice::Choice,
    executor,
    output::{self, printable, say},
};

/// The exit code if problems were found. Codes 1 and 2 mean an error and wrong usage, as for every command.
const EXIT_PROBLEMS: i32 = 3;
const EXIT_INCOMPLETE: i32 = 4;

/// Prints the diagnosis, and returns the exit code.
pub fn run(choice: &Choice, args: &WhyArgs) -> Result<i32> {
    if args.state {
        executor::runtime()?.block_on(diagnostics::print(&choice.paths));
        return Ok(0);
    }
    let diagnosis = executor::runtime()?.block_on(async {
        let access = Access::open(choice, args.context.as_deref()).await?;
        let config = &access.servers.config;
        let namespace = if args.all_namespaces {
            String::new()
        } else {
            args.namespace.clone().unwrap_or(config.default_namespace.clone())
        };
        let object = args.object.as_ref().map(|(kind, name)| (&**kind, &**name));
        let server = config.cluster_url.clone();
        skiff_diagnosis::diagnose(&access.cache().await?, &namespace, object)
            .await
            .map_err(|error| anyhow!(printable(&error.to_string())))
            .with_context(|| format!("ask {server}"))
    })?;
    for line in &diagnosis.lines {
        say!("{}", printable(line));
    }
    output::note_program(&diagnosis.lines.concat());
    output::finish()?;
    Ok(match (diagnosis.has_problems, diagnosis.is_complete) {
        (true, _) => EXIT_PROBLEMS,
        (false, false) => EXIT_INCOMPLETE,
        (false, true) => 0,
    })
}
