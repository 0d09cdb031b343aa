//! `skiff kubeconfig`.

use anyhow::Result;

use crate::{
    args::KubeconfigArgs,
    kubeconfig,
    output::{self, say},
    paths::Paths,
};

/// Prints the administrator's kubeconfig or its path, or merges it into the user's.
pub fn run(paths: &Paths, args: &KubeconfigArgs) -> Result<()> {
    let server = args.server.as_deref();
    if args.path {
        say!("{}", kubeconfig::current_path(paths)?.display());
    } else if args.merge {
        let default = paths
            .name()
            .map_or("skiff".into(), |name| format!("skiff-{name}"));
        kubeconfig::merge_as(paths, server, args.context.as_ref().unwrap_or(&default))?;
    } else {
        output::write(format_args!("{}", kubeconfig::export(paths, server)?));
    }
    if let Some(url) = server {
        warn_of_problems(paths, url);
    }
    Ok(())
}

/// Says why the kubeconfig for `url` may not work. It never fails the command, because scripts ask for a file
/// before its address works.
fn warn_of_problems(paths: &Paths, url: &str) {
    match kubeconfig::check::problems(paths, url) {
        Ok(problems) => {
            for problem in problems {
                eprintln!("skiff: warning: {problem}");
            }
        }
        Err(error) => eprintln!("skiff: warning: cannot check that the kubeconfig works: {error:#}"),
    }
}
