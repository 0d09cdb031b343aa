//! `skiff dashboard`: serves the web dashboard with the caller's kubeconfig and opens a browser.

use std::{
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result};
use kube::{Client, Config, config::Kubeconfig};
use skiff_dashboard::{Dashboard, Forwarded};

use super::server;
use crate::{
    cli::{ClientArgs, DashboardArgs},
    kubeconfig, local_nodes,
    local_server::LocalServer,
    output::say,
    paths::{Paths, named},
};

/// Serves until the process is interrupted.
pub fn run(paths: &Paths, args: &DashboardArgs) -> Result<()> {
    server::runtime()?.block_on(async {
        let (context, mut config) = client_config(paths, &args.client).await?;
        let forwarded = forwarded(paths, &config);
        // A followed log may be silent for hours.
        config.read_timeout = None;
        let port = args.port.unwrap_or(0);
        let dashboard = Dashboard::bind(Client::try_from(config)?, context, port, forwarded)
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

/// Returns the name and the settings of the chosen context.
pub(super) async fn client_config(paths: &Paths, args: &ClientArgs) -> Result<(String, Config)> {
    let kubeconfig = read_kubeconfig(paths, args)?;
    let context = args.context.clone().or(kubeconfig.current_context.clone());
    let context = context.context("the kubeconfig has no current context; pass --context")?;
    let config = kubeconfig::config(&kubeconfig, &context)
        .await
        .with_context(|| format!("load context {context:?}"))?;
    Ok((context, config))
}

/// Returns the switch's addresses, if the context belongs to a cluster of several nodes on this machine.
fn forwarded(paths: &Paths, config: &Config) -> Option<Forwarded> {
    let others = named::names(&paths.data)
        .into_iter()
        .filter_map(|name| paths.named(&name, None).ok());
    let is_chosen =
        |cluster: &Paths| LocalServer::load(cluster).is_some_and(|server| config.cluster_url == *server.url);
    local_nodes::command::forwarded(&others.chain([paths.clone()]).find(is_chosen)?)
}

fn read_kubeconfig(paths: &Paths, args: &ClientArgs) -> Result<Kubeconfig> {
    let path = match &args.kubeconfig {
        Some(path) => path.clone(),
        None => match Kubeconfig::from_env().context("read the files of KUBECONFIG")? {
            Some(merged) => return Ok(merged),
            None => kubeconfig::current_path(paths)?,
        },
    };
    Kubeconfig::read_from(&path).with_context(|| format!("read {path:?}"))
}

fn open_browser(url: &str) -> Result<()> {
    let program = std::env::var_os("BROWSER").filter(|name| !name.is_empty());
    let program = program.unwrap_or_else(|| "xdg-open".into());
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
