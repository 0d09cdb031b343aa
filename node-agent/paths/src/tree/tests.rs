use std::{fs, os::unix::fs::symlink};

use super::*;

fn machine(data: &Path, mounts: Vec<Mount>) -> HostPaths {
    let machine = Machine {
        mounts,
        tools: &["crictl"],
        ..Machine::default()
    };
    let paths = HostPaths::new(data).with_machine(Some(machine.clone()));
    fs::create_dir_all(paths.root()).unwrap();
    paths.seed(&machine).unwrap();
    paths
}

#[test]
fn no_path_and_no_symlink_leads_out_of_the_tree() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    fs::create_dir(&secret).unwrap();
    fs::write(secret.join("key"), "").unwrap();
    let paths = machine(&dir.path().join("data"), Vec::new());
    let root = paths.root();
    symlink(&secret, root.join("absolute")).unwrap();
    symlink("../../secret", root.join("relative")).unwrap();
    symlink("/absolute", root.join("twice")).unwrap();
    symlink("/circle", root.join("circle")).unwrap();
    for name in [
        secret.to_str().unwrap(),
        "/absolute",
        "/relative",
        "/twice",
        "/../../secret",
        "/circle",
    ] {
        let path = Path::new(name);
        assert!(!paths.locate(&path.join("key")).exists(), "{name}");
        let placed = paths.place(&path.join("new"), Create::Directory, true);
        assert_eq!(
            placed.is_ok_and(|placed| placed.path.starts_with(&root)),
            name != "/circle",
            "{name}"
        );
    }
    assert_eq!(fs::read_dir(&secret).unwrap().count(), 1);
    assert_eq!(paths.locate("/var/run/x".as_ref()), root.join("run/x"));
}

#[test]
fn a_new_tree_has_no_data_and_a_later_start_keeps_what_was_changed() {
    let dir = tempfile::tempdir().unwrap();
    let paths = machine(dir.path(), Vec::new());
    assert_eq!(paths.redirected_files(), None);
    let hosts = paths.locate("/etc/hosts".as_ref());
    fs::write(&hosts, "changed").unwrap();
    let data = paths.place("/tmp/data".as_ref(), Create::File, true).unwrap();
    fs::write(data.path, "data").unwrap();
    paths
        .place("/tmp/no/parent".as_ref(), Create::File, true)
        .unwrap_err();
    machine(dir.path(), Vec::new());
    assert_eq!(fs::read_to_string(hosts).unwrap(), "changed");
    assert_eq!(paths.redirected_files(), Some(paths.root()));
}

#[test]
fn only_the_nodes_mounts_and_devices_have_a_path_on_the_host() {
    let dir = tempfile::tempdir().unwrap();
    let mount = |source: &str, at: &str| Mount {
        source: source.into(),
        at: at.into(),
        is_read_only: false,
    };
    let paths = machine(
        dir.path(),
        vec![mount("/inner", "/data/in"), mount("/outer", "/data")],
    );
    for (path, expected) in [
        ("/data/in/a", Some("/inner/a")),
        ("/data/index", Some("/outer/index")),
        ("/dev/kvm", Some("/dev/kvm")),
        ("/tmp", None),
        ("/var/log/pods", None),
    ] {
        assert_eq!(
            paths.path_on_host(&paths.locate(path.as_ref())),
            expected.map(PathBuf::from),
            "{path}"
        );
    }
}
