//! skiff under the name `kind` (`docs/guides/kind.md`). [`link`] gives it that name, and [`run`] translates
//! each command of kind to those of skiff. [`docker`] and [`tools`] stand in for the programs with which
//! scripts reach kind's nodes.

mod args;
mod child;
mod cluster;
mod cluster_info;
mod config;
mod docker;
mod logs;
mod patches;
#[cfg(test)]
mod tests;
mod tools;

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::CommandFactory as _;

use self::{
    args::{Cli, Command, ContextArgs, Create, CreateArgs, Delete, Export, Get, Kubeconfig, Load, LoadArgs},
    cluster::{Claim, Cluster, LockedCluster},
    config::Plan,
};
use crate::{
    args::Engine,
    cli::Invocation,
    envtest, kubeconfig,
    local_nodes::machine,
    output::{self, error_chain, printable, say, shell_word},
    paths::{self, Paths},
    process, topology,
};

/// The release of kind whose command line this is.
const KIND_VERSION: &str = "0.33.0";
const MIN_WAIT_SECONDS: u64 = 60;

/// Runs the command line of kind, or of a program around it, if skiff was started under that name.
pub fn run_if_named() -> Option<ExitCode> {
    let mut words = std::env::args_os();
    let program = PathBuf::from(words.next()?);
    let words = Vec::from_iter(words);
    let result = match program.file_name()?.to_str()? {
        "docker" => docker::run(Engine::Docker, &words),
        "podman" => docker::run(Engine::Podman, &words),
        docker::TERMINAL_HELPER => docker::take_terminal(&words),
        docker::WATCHER => docker::watch(&words),
        name if machine::TOOLS.contains(&name) => tools::run(name, &words).map(|()| 0),
        _ if is_kind(&program) => return Some(run_kind()),
        _ => return None,
    };
    let result = result.and_then(|code| output::finish().map(|()| code));
    Some(output::conclude("Error", result))
}

fn run_kind() -> ExitCode {
    let result = match Cli::from_words(std::env::args_os()) {
        Ok(cli) => run(&cli).and_then(|()| output::finish()),
        Err(usage) if usage.use_stderr() => {
            eprint!("{usage}");
            return ExitCode::FAILURE;
        }
        Err(help) => {
            output::write(format_args!("{help}"));
            output::finish()
        }
    };
    output::conclude("ERROR", result.map(|()| 0))
}

/// Whether a program has kind's name. Makefiles and pytest-kind add a version to it.
fn is_kind(program: &Path) -> bool {
    let name = program.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name == "kind" || name.starts_with("kind-"))
}

/// `skiff kind link`: creates the links in `dir`, and prints the path of kind's.
pub fn link(dir: &Path, with_podman: bool) -> Result<()> {
    let binary = std::env::current_exe().context("find skiff's binary")?;
    fs::create_dir_all(dir).with_context(|| format!("create {dir:?}"))?;
    // It returns false if another file has the name.
    let create = |path: &Path| match envtest::link(&binary, path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error).with_context(|| format!("link {path:?} to {binary:?}")),
    };
    let path = dir.join("kind");
    ensure!(
        create(&path)?,
        "{path:?} exists, and is not a link to this program: remove it, or choose another folder"
    );
    for engine in ["docker"].into_iter().chain(with_podman.then_some("podman")) {
        let path = dir.join(engine);
        if !create(&path)? {
            warn(&format!(
                "{path:?} stays as it is, so `{engine} exec` does not reach the nodes: link into a folder \
             that comes before it in PATH"
            ));
        }
    }
    say!("{}", path.display());
    if !paths::find_programs("kind")
        .first()
        .is_some_and(|first| paths::is_same(first, &path))
    {
        let dir = shell_word(&dir.to_string_lossy());
        eprintln!("skiff: for `kind` to run this link: export PATH={dir}:$PATH");
    }
    Ok(())
}

/// Returns a semantic version that passes a script's check for a recent kind, and names skiff.
fn version() -> String {
    format!("{KIND_VERSION}+skiff.{}", env!("CARGO_PKG_VERSION"))
}

fn run(cli: &Cli) -> Result<()> {
    let is_quiet = cli.quiet == Some(true);
    if is_quiet {
        nix::unistd::dup2_stderr(File::create("/dev/null")?)?;
    }
    let Some(command) = &cli.command else {
        output::write(format_args!("{}", Cli::command().render_help()));
        return Ok(());
    };
    // As in kind, standard output has only the answers that scripts read.
    if matches!(
        command,
        Command::Create(_)
            | Command::Delete(_)
            | Command::Load(_)
            | Command::Export(Export::Kubeconfig { .. })
    ) {
        nix::unistd::dup2_stdout(io::stderr())?;
    }
    match command {
        Command::Version if is_quiet => say!("{}", version()),
        // ctlptl looks the second word up in a table of kind's releases.
        Command::Version => say!(
            "kind v{KIND_VERSION} (this is skiff {}, standing in for kind)",
            env!("CARGO_PKG_VERSION")
        ),
        Command::Build(args::Build::NodeImage { release, image, .. }) => {
            config::node_image::build(release, image)?;
        }
        Command::Other(words) => bail!("skiff stands in for kind here, and has no command {:?}", words[0]),
        Command::Create(Create::Cluster(args)) => {
            let base = base()?;
            docker::with_real_network(&base, || create(&base, args)).context("failed to create cluster")?
        }
        Command::Delete(Delete::Cluster { name, kubeconfig }) => {
            eprintln!("Deleting cluster {:?} ...", name.or_default());
            delete(&base()?, name.or_default(), kubeconfig)?;
        }
        Command::Delete(Delete::Clusters {
            names,
            all,
            kubeconfig,
        }) => {
            delete_several(&base()?, names, *all, kubeconfig)?;
        }
        Command::Get(Get::Clusters) => list_clusters(&base()?)?,
        Command::Get(Get::Nodes { name, all_clusters }) => {
            list_nodes(&base()?, name.or_default(), *all_clusters)?
        }
        Command::Get(Get::Kubeconfig(args)) => {
            let (cluster, server) = cluster_of_context(args)?;
            let text = kubeconfig::export_as(&cluster.paths, server.as_deref(), &cluster.context())?;
            say!("{text}");
        }
        Command::Export(Export::Kubeconfig { context, kubeconfig }) => {
            let (cluster, server) = cluster_of_context(context)?;
            export_kubeconfig(&cluster, server.as_deref(), kubeconfig)?;
        }
        Command::Export(Export::Logs { name, dir }) => {
            logs::export(&Cluster::find(&base()?, name.or_default())?, dir.as_deref())?;
        }
        Command::Load(Load::DockerImage(args)) => load_images(args)?,
        Command::Load(Load::ImageArchive(args)) => load_archives(args)?,
    }
    Ok(())
}

/// Returns the directories of the unnamed cluster, below which the named ones are.
fn base() -> Result<Paths> {
    // skiff starts its own processes by the name of its file, so they would all take another command line.
    let program = process::own_program();
    ensure!(
        !is_kind(&program) && !program.ends_with("docker") && !program.ends_with("podman"),
        "this is a copy of skiff: name it skiff, and create a symbolic link with `skiff kind link DIR`"
    );
    Ok(Invocation::parse(["skiff", "clusters"].map(Into::into))?
        .choice
        .paths)
}

fn warn(text: &str) {
    eprintln!("skiff: warning: {}", printable(text));
}

fn create(base: &Paths, args: &CreateArgs) -> Result<()> {
    let plan = Plan::new(config::read(&args.config)?, args.name.given(), &args.image, base)?;
    let cluster = Cluster::new(base, &plan.name)?;
    args.kubeconfig.target(&cluster.paths)?;
    let locked = cluster.lock()?;
    let claim = locked.claim(&plan.arguments())?;
    eprintln!("Creating cluster {:?} ...", plan.name);
    plan.warnings.iter().for_each(|text| warn(text));
    let started = start(&locked, &plan, args);
    if started.is_err()
        && claim == Claim::New
        && args.retain != Some(true)
        && let Err(error) = purge(base, &locked)
    {
        warn(&format!("the cluster was not removed: {}", error_chain(&error)));
    }
    started
}

fn start(locked: &LockedCluster, plan: &Plan, args: &CreateArgs) -> Result<()> {
    // Docker creates the missing source of a mount too.
    for mount in plan.nodes.iter().flat_map(|node| &node.mounts) {
        if !paths::exists(&mount.source)? {
            fs::create_dir_all(&mount.source).with_context(|| format!("create {:?}", mount.source))?;
        }
    }
    plan.create_files()?;
    let timeout = format!("--timeout={}", args.wait.as_secs().max(MIN_WAIT_SECONDS));
    locked.run(&[vec!["up".to_owned(), timeout], plan.arguments()].concat())?;
    locked.cluster.write_version(plan.version)?;
    cluster_info::publish(&locked.cluster.paths)?;
    export_kubeconfig(&locked.cluster, None, &args.kubeconfig)?;
    locked.finish()
}

fn export_kubeconfig(cluster: &Cluster, server: Option<&str>, files: &Kubeconfig) -> Result<()> {
    let file = files.target(&cluster.paths)?;
    kubeconfig::merge_and_select(&cluster.paths, server, &cluster.context(), &file)?;
    eprintln!("Set kubectl context to {:?}", cluster.context());
    Ok(())
}

/// Returns the cluster, and with `--internal` the URL of its API in the network `kind`.
fn cluster_of_context(args: &ContextArgs) -> Result<(Cluster, Option<String>)> {
    let cluster = Cluster::find(&base()?, args.name.or_default())?;
    warn_if_stopped(&cluster);
    let server = match args.internal {
        Some(true) => Some(topology::network::internal_url(&cluster.paths)?),
        _ => None,
    };
    Ok((cluster, server))
}

/// Says how to start a cluster that is stopped, as after a reboot.
fn warn_if_stopped(cluster: &Cluster) {
    if !topology::has_processes(&cluster.paths) {
        let start = skiff_support::remedy!("up").via(&format!("skiff{}", cluster.paths.flags(true)));
        warn(&format!(
            "cluster {:?} is stopped: start it with {start}",
            cluster.name
        ));
    }
}

fn purge(base: &Paths, locked: &LockedCluster) -> Result<()> {
    locked.run(&["down", "--purge", "--yes"])?;
    docker::leave_networks(base);
    Ok(())
}

/// Deletes a cluster and its contexts, and returns whether it existed. It is no error if they are gone.
fn delete(base: &Paths, name: &str, files: &Kubeconfig) -> Result<bool> {
    let delete = || {
        let locked = Cluster::new(base, name)?.lock()?;
        let cluster = &locked.cluster;
        let exists = cluster.exists()?;
        if !exists && cluster.paths.has_cluster() {
            warn(&format!(
                "{:?} stays, because it belongs to another cluster of skiff",
                cluster.paths.data
            ));
            return Ok(false);
        }
        let unmerged = kubeconfig::remove_merged_from(&files.files(), &cluster.paths);
        if exists || locked.is_vacant()? {
            purge(base, &locked)?;
        }
        if !exists {
            warn(&format!("there is no cluster {name:?}; see `kind get clusters`"));
        }
        unmerged?;
        anyhow::Ok(exists)
    };
    delete().with_context(|| format!("failed to delete cluster {name:?}"))
}

fn delete_several(base: &Paths, names: &[String], all: bool, files: &Kubeconfig) -> Result<()> {
    ensure!(all || !names.is_empty(), "no cluster names provided");
    let names = if all {
        Vec::from_iter(Cluster::all(base)?.into_iter().map(|cluster| cluster.name))
    } else {
        names.to_vec()
    };
    let mut deleted = Vec::new();
    for name in &names {
        // As in kind, a failure neither stops the others nor changes the exit code.
        match delete(base, name, files) {
            Ok(true) => deleted.push(name),
            Ok(false) => {}
            Err(error) => eprintln!("{}", error_chain(&error)),
        }
    }
    eprintln!("Deleted clusters: {deleted:?}");
    Ok(())
}

fn list_clusters(base: &Paths) -> Result<()> {
    let clusters = Cluster::all(base)?;
    if clusters.is_empty() {
        eprintln!("No kind clusters found.");
    }
    for cluster in &clusters {
        say!("{}", cluster.name);
        warn_if_stopped(cluster);
    }
    Ok(())
}

fn list_nodes(base: &Paths, name: &str, all_clusters: bool) -> Result<()> {
    let clusters = if all_clusters {
        Cluster::all(base)?
    } else {
        vec![Cluster::new(base, name)?]
    };
    let mut nodes = Vec::new();
    for cluster in clusters {
        nodes.extend(cluster.nodes()?);
    }
    match &nodes[..] {
        [] if all_clusters => eprintln!("No kind nodes for any cluster."),
        [] => eprintln!("No kind nodes found for cluster {name:?}."),
        _ => say!("{}", nodes.join("\n")),
    }
    Ok(())
}

/// Returns the cluster into which images are loaded, after checking `--nodes`.
fn cluster_to_load(args: &LoadArgs) -> Result<Cluster> {
    let cluster = Cluster::new(&base()?, args.name.or_default())?;
    let nodes = cluster.nodes()?;
    ensure!(!nodes.is_empty(), "no nodes found for cluster {:?}", cluster.name);
    for node in &args.nodes {
        ensure!(nodes.contains(node), "unknown node: {node:?}");
    }
    if !args.nodes.is_empty() && !nodes.iter().all(|node| args.nodes.contains(node)) {
        warn("--nodes has no effect, because all nodes share their images");
    }
    Ok(cluster)
}

fn load_images(args: &LoadArgs) -> Result<()> {
    let cluster = cluster_to_load(args)?;
    let is_installed = |program| paths::find_real_program(program).is_some();
    let engine = if !is_installed("docker") && is_installed("podman") {
        "podman"
    } else {
        "docker"
    };
    for image in &args.sources {
        let mut import = cluster.skiff();
        import.args(["image", "import", "--from", engine, "--"]);
        let imported = cluster::run(import.arg(image).stdout(io::stderr()));
        imported.with_context(|| format!("failed to load image {image:?}"))?;
    }
    Ok(())
}

fn load_archives(args: &LoadArgs) -> Result<()> {
    let cluster = cluster_to_load(args)?;
    let mut imports = Vec::new();
    for path in &args.sources {
        let file = File::open(path).with_context(|| format!("open {path:?}"))?;
        let mut import = cluster.skiff();
        // The file is passed on open, because it may be a pipe or this process's standard input.
        import
            .args(["image", "import", "-"])
            .stdin(file)
            .stdout(io::stderr());
        imports.push((path, import));
    }
    for (path, mut import) in imports {
        cluster::run(&mut import).with_context(|| format!("failed to load {path:?}"))?;
    }
    Ok(())
}
