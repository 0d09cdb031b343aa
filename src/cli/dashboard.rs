//! Options of `skiff dashboard`.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Clone)]
pub struct DashboardArgs {
    /// Kubeconfig to use [default: $KUBECONFIG, else the administrator's of this machine's cluster]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current one]
    #[arg(long, value_name = "NAME")]
    pub context: Option<String>,
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(long)]
    pub port: Option<u16>,
    /// Print the URL without opening a browser
    #[arg(long)]
    pub no_browser: bool,
}
