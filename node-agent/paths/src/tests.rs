use super::*;

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = entries(dir)
        .map(|entry| entry.file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn only_whole_components_name_the_kubelets_paths() {
    let dir = tempfile::tempdir().unwrap();
    let paths = HostPaths::new(dir.path());
    let locate = |path: &str| paths.locate(path.as_ref());
    assert_eq!(
        locate("/var/lib/kubelet-other"),
        Path::new("/var/lib/kubelet-other")
    );
    assert_eq!(locate("/var/log/pods/a"), dir.path().join("logs/a"));
    paths
        .place("/var/log/pods".as_ref(), Create::Nothing, true)
        .unwrap();
    assert!(!paths.kubelet_used().is_cancelled());
    let registry = paths.place(
        "/var/lib/kubelet/plugins_registry".as_ref(),
        Create::Nothing,
        true,
    );
    assert!(registry.unwrap().path.is_dir() && paths.kubelet_used().is_cancelled());
}

#[test]
fn a_dangling_symlink_is_not_redirected() {
    let dir = tempfile::tempdir().unwrap();
    let paths = HostPaths::new(&dir.path().join("data"));
    let link = dir.path().join("link");
    std::os::unix::fs::symlink(dir.path().join("disk/a"), &link).unwrap();
    for path in [link.join("below"), link] {
        assert!(paths.place(&path, Create::Directory, true).is_err());
    }
    assert_eq!(names(dir.path()), ["link"]);
}

#[test]
fn fstab_has_comments_escapes_and_swap() {
    let table = " # /dev/a /old ext4\nUUID=1\t/mnt/my\\040disk/ ext4 nofail 0 0\r\n/dev/b none swap sw\n\n";
    assert_eq!(
        redirect::fstab_points(table.as_bytes()),
        [Path::new("/mnt/my disk")]
    );
}

#[test]
fn a_mirror_follows_the_host_and_keeps_the_files_of_pods() {
    let host = tempfile::tempdir().unwrap();
    let mirror = tempfile::tempdir().unwrap();
    let host = host.path();
    let mirror = mirror.path();
    fs::write(host.join("old"), "").unwrap();
    fs::write(mirror.join("positions"), "1").unwrap();
    view::update(host, mirror, view::Use::Unused).unwrap();
    fs::remove_file(host.join("old")).unwrap();
    fs::create_dir(host.join("new")).unwrap();
    for (usage, is_unused) in [(view::Use::Mounted, false), (view::Use::Unused, true)] {
        view::update(host, mirror, usage).unwrap();
        assert_eq!(names(mirror), ["new", "positions"]);
        assert_eq!(mirror.join("new").is_symlink(), !is_unused);
    }
}

#[test]
fn log_links_end_with_their_own_pod_only() {
    let dir = tempfile::tempdir().unwrap();
    let link = |pod: &str, id| {
        let logs = dir.path().join("logs").join(pod);
        fs::create_dir_all(logs.join("c")).unwrap();
        log_links::add(&logs, "c", &logs.join("c/0.log"), id).unwrap();
        logs
    };
    let id = "f".repeat(64);
    let gone = [
        link("ns_web_1", "aa"),
        link(&format!("ns_{}_3", "p".repeat(200)), &id),
    ];
    link("ns_web_2", "bb");
    gone.iter().for_each(|logs| log_links::remove(logs, logs));
    let links = dir.path().join(log_links::DIR);
    assert_eq!(names(&links), ["web_ns_c-bb.log"]);
    assert_eq!(
        links.join("web_ns_c-bb.log").read_link().unwrap(),
        Path::new("../pods/ns_web_2/c/0.log")
    );
}

#[test]
fn a_mirror_whose_last_use_cannot_be_read_keeps_its_links() {
    let dir = tempfile::tempdir().unwrap();
    let [host, mirror, last_use] = ["host", "mirror", "last-use"].map(|name| dir.path().join(name));
    fs::create_dir_all(host.join("new")).unwrap();
    fs::create_dir(&mirror).unwrap();
    view::update(&host, &mirror, view::Use::Mounted).unwrap();
    fs::create_dir(&last_use).unwrap();
    view::create_mirror(&host, &mirror, &[], &last_use).unwrap_err();
    assert!(mirror.join("new").is_symlink());
}
