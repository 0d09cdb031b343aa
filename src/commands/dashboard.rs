//! `skiff dashboard`: serves the web dashboard with the caller's kubeconfig and opens a browser.

use std::{
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result};
use skiff_dashboard::Dashboard;

use super::inspect::Access;
use crate::{args::DashboardArgs, choice::Choice, executor, output::say};

/// Serves until the process is interrupted.
pub fn run(choice: &Choice, args: &DashboardArgs) -> Result<()> {
    executor::runtime()?.block_on(async {
        let mut access = Access::open(choice, args.context.as_deref()).await?;
        let forwarded = access.local.as_ref().and_then(super::node::forwarded);
        // A followed log may be silent for hours.
        access.servers.config.read_timeout = None;
        let port = args.port.unwrap_or(0);
        let dashboard = Dashboard::bind(access.cache().await?, access.title(), port, forwarded)
            .await
            .with_context(|| format!("listen on 127.0.0.1:{port}"))?;
        say!("{}", dashboard.url());
        eprintln!("This URL grants your access to the cluster: keep it private. Ctrl-C stops the dashboard.");
        if !args.no_browser {
            let url = dashboard.launch_url();
            std::thread::spawn(move || {
                if let Err(error) = open_browser(&url) {
                    eprintln!("cannot open a browser ({error:#}); open the URL yourself");
                }
            });
        }
        match dashboard.serve().await {}
    })
}

fn open_browser(url: &str) -> Result<()> {
    let program = crate::paths::non_empty_variable("BROWSER").unwrap_or("xdg-open".into());
    let status = Command::new(&program)
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // Ctrl-C must not close the browser.
        .process_group(0)
        .status()
        .with_context(|| format!("run {program:?}"))?;
    anyhow::ensure!(status.success(), "{program:?} failed with {status}");
    Ok(())
}
