//! Options of `skiff dashboard` and `skiff why`.

use clap::Args;

#[derive(Args, Clone)]
pub struct DashboardArgs {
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

#[derive(Args, Clone)]
#[command(
    after_help = "Exit codes: 0 no problems, 1 error, 2 wrong usage, 3 problems, 4 none found but not all was checked"
)]
pub struct WhyArgs {
    /// Object to explain, such as deploy/web or ing/shop [default: the namespace and the nodes]
    #[arg(value_name = "KIND/NAME", value_parser = kind_and_name)]
    pub object: Option<(String, String)>,
    /// Namespace to look in [default: that of the context]
    #[arg(short, long, value_name = "NAME", value_parser = crate::settings::values::dns_label)]
    pub namespace: Option<String>,
    /// Look in all namespaces
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    pub all_namespaces: bool,
    /// Print the state of a local cluster, as `skiff with` does after a failure; the GitHub action uses this
    #[arg(long, hide = true, conflicts_with_all = ["object", "namespace", "context"])]
    pub state: bool,
    /// Context of the kubeconfig [default: its current one]
    #[arg(long, value_name = "NAME")]
    pub context: Option<String>,
}

fn kind_and_name(text: &str) -> Result<(String, String), &'static str> {
    match Vec::from_iter(text.split('/'))[..] {
        [kind, name] if !kind.is_empty() && !matches!(name, "" | "." | "..") => {
            Ok((kind.into(), name.into()))
        }
        _ => Err("expected KIND/NAME in one word, such as deploy/web"),
    }
}
