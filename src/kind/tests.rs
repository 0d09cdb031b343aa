//! Tests of the command line, and of the boundary between kind's clusters and the user's others.

use std::fs;

use clap::CommandFactory as _;

use super::{
    args::{Cli, Command, Load},
    cluster::{Claim, Cluster},
};
use crate::paths::{Paths, names};

#[test]
fn flags_are_spelled_as_go_takes_them() {
    Cli::command().debug_assert();
    for line in [
        "kind create cluster -v 3 --name a --name=b --wait 1m30s --retain --config=- --image= --kubeconfig=",
        "kind -q create cluster --wait 0 --retain=false -n a",
        "kind load docker-image a b --nodes x,y --name a",
        "kind delete clusters -A",
        "kind --all=1 delete clusters",
        "kind --retain --wait 1m create --config - cluster",
    ] {
        assert!(Cli::from_words(line.split(' ')).is_ok(), "{line}");
    }
    assert!(Cli::from_words("kind create cluster --wait 60".split(' ')).is_err());
}

#[test]
fn flags_may_precede_the_words_of_the_command() {
    for line in [
        "kind load docker-image get --name load",
        "kind --name load load docker-image get",
        "kind -qn load load -v 3 docker-image get",
        "kind load -n=load --nodes docker-image docker-image -- get",
    ] {
        let Some(Command::Load(Load::DockerImage(args))) = Cli::from_words(line.split(' ')).unwrap().command
        else {
            panic!("{line}");
        };
        assert_eq!(args.name.given(), Some("load"), "{line}");
        assert_eq!(args.sources, ["get"], "{line}");
    }
}

#[test]
fn only_a_claimed_directory_is_a_cluster_of_kind() {
    let dir = tempfile::tempdir().unwrap();
    let base = Paths::new(dir.path().join("data"), dir.path().join("run"));
    let cluster = |name| Cluster::new(&base, name).unwrap();
    let users = cluster("mine");
    fs::create_dir_all(&users.paths.data).unwrap();
    fs::write(users.paths.node_kubeconfig(), "").unwrap();
    let claim = |name, flag: &str| cluster(name).lock().unwrap().claim(&[flag.to_owned()]);
    assert!(claim("mine", "a").is_err() && !users.exists().unwrap());

    // A claim that was killed does not block the next one.
    fs::create_dir(&cluster("v1.2").paths.data).unwrap();
    fs::write(cluster("v1.2").paths.data.join("kind-name.77.tmp"), "").unwrap();
    assert_eq!(claim("v1.2", "a").unwrap(), Claim::New);
    fs::write(cluster("v1.2").paths.node_kubeconfig(), "").unwrap();
    // Only the same command continues a cluster, and only until it is finished.
    let is_refused =
        |flag| claim("v1.2", flag).is_err_and(|error| error.to_string().contains("already exist"));
    assert!(is_refused("b"));
    assert_eq!(claim("v1.2", "a").unwrap(), Claim::Resumed);
    cluster("v1.2").lock().unwrap().finish().unwrap();
    assert!(is_refused("a"));
    assert!(claim("v1--2", "a").is_err() && !cluster("v1--2").exists().unwrap());
    // A copy of the directory keeps the name of its original.
    fs::write(users.paths.data.join(names::KIND), "v1.2").unwrap();
    let listed = Vec::from_iter(Cluster::all(&base).unwrap().into_iter().map(|found| found.name));
    assert_eq!(listed, ["v1.2"]);
    for name in ["", "..", "a/b", "A", &["a"; 24].join(".")] {
        assert!(Cluster::new(&base, name).is_err(), "{name}");
    }
}

#[test]
fn the_link_replaces_no_file() {
    let dir = tempfile::tempdir().unwrap();
    super::link(&dir.path().join("new"), false).unwrap();
    super::link(&dir.path().join("new"), false).unwrap();
    let real = dir.path().join("kind");
    fs::write(&real, "real").unwrap();
    assert!(super::link(dir.path(), false).is_err());
    assert_eq!(fs::read_to_string(real).unwrap(), "real");
}

#[test]
fn every_command_is_interrupted_by_the_end_to_end_test_or_has_a_reason_not_to_be() {
    crate::cli::fault_table::assert_covers(&Cli::command());
}
