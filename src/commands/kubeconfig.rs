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
    Ok(())
}
