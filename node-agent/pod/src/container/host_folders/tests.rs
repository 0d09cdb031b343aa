use super::{remedy::explain, *};

const FOREIGN: Permissions = Permissions {
    kind: Kind::Folder,
    owner: None,
    group: None,
    mode: 0o755,
    listed: 0,
    is_closed_to_node: true,
};

fn user(uid: u32, groups: &[u32]) -> User {
    User {
        uid,
        gid: uid,
        groups: groups.into(),
        ..User::default()
    }
}

fn denial(user: &User, script: &str, file: Permissions, writes: bool, is_claim: bool) -> Option<Denial> {
    let container = Container {
        args: Some(vec![script.into()]),
        ..Container::default()
    };
    let accessor = Accessor {
        container: &container,
        user,
        single_id: false,
    };
    decide(&accessor, file, wanted_bits(file.kind, writes), is_claim)
}

fn open_to_node(owner: Option<u32>, group: Option<u32>, mode: u32) -> Permissions {
    Permissions {
        owner,
        group,
        mode,
        is_closed_to_node: false,
        ..FOREIGN
    }
}

#[test]
fn each_remedy_for_a_folder_of_the_nodes_user_ends_the_warning() {
    for (user, mode, writes, is_denied) in [
        (user(1000, &[]), 0o755, true, true),
        (user(1000, &[]), 0o775, true, true),
        (user(1000, &[0]), 0o755, true, true),
        (user(0, &[]), 0o755, true, false),
        (user(1000, &[0]), 0o775, true, false),
        (user(1000, &[]), 0o777, true, false),
        (user(1000, &[]), 0o755, false, false),
    ] {
        let found = denial(&user, "", open_to_node(Some(0), Some(0), mode), writes, true);
        assert_eq!(found, is_denied.then_some(Denial::WriteOwn), "{user:?} {mode:o}");
    }
}

#[test]
fn a_foreign_file_is_denied_to_root_as_to_others() {
    for uid in [0, 1001, 65_534] {
        let denial = |file, writes, is_claim| denial(&user(uid, &[]), "", file, writes, is_claim);
        assert_eq!(denial(FOREIGN, true, false), Some(Denial::Write));
        assert_eq!(denial(FOREIGN, false, false), None);
        let private = Permissions {
            mode: 0o750,
            ..FOREIGN
        };
        assert_eq!(denial(private, false, false), Some(Denial::Read));
        assert_eq!(
            denial(
                Permissions {
                    listed: 0o5,
                    ..private
                },
                false,
                false
            ),
            None
        );
        let shared = open_to_node(None, None, 0o775);
        assert_eq!(denial(shared, true, false), None);
        assert_eq!(denial(shared, true, true), Some(Denial::Write));
        let device = |mode| Permissions {
            kind: Kind::Device,
            mode,
            ..FOREIGN
        };
        assert_eq!(denial(device(0o660), false, true), Some(Denial::OpenDevice));
        assert_eq!(denial(device(0o644), true, true), None);
    }
}

#[test]
fn a_chown_needs_a_mapped_owner_and_group() {
    let script = "mkdir -p /data && /bin/chown -R 1001 /data";
    for (script, owner, group, is_denied) in [
        (script, None, None, true),
        (script, Some(0), None, true),
        (script, Some(0), Some(0), false),
        ("touch /data/unchowned", None, None, false),
    ] {
        let found = denial(
            &user(0, &[]),
            script,
            open_to_node(owner, group, 0o777),
            true,
            true,
        );
        assert_eq!(found, is_denied.then_some(Denial::ChangeOwner));
    }
}

#[test]
fn no_command_changes_the_system_or_a_home() {
    let mut places = Places {
        homes: Some(
            ["/", "", "/home/bob", "/export/people/eve"]
                .map(PathBuf::from)
                .into(),
        ),
        own_home: Some("/home/dev".into()),
        data_dir: "/disk/skiff/agent".into(),
    };
    for (paths, expected) in [
        (
            "/ /etc /etc/sudoers.d /usr/local /var /var/lib /mnt /home /home/dev /home/bob /home/bob/data /root \
             /export /export/people/eve /disk /run/x",
            [Place::System; 2],
        ),
        (
            "/var/lib/dpkg /opt/app /home/data /home/dev/.ssh /disk/skiff/agent/kubelet",
            [Place::System, Place::Empty],
        ),
        ("/mnt/data /data /srv/photos /home/dev/data", [Place::Data; 2]),
    ] {
        for path in paths.split_whitespace() {
            let found = [false, true].map(|is_empty| places.classify_as(path.as_ref(), is_empty));
            assert_eq!(found, expected, "{path}");
        }
    }
    places.homes = None;
    assert_eq!(places.classify_as("/export".as_ref(), false), Place::System);
}

#[test]
fn a_command_is_quoted_and_recursive_only_for_data() {
    let command = |denial, path: &str, place| {
        let ids = Some(HostIds { user: 7, group: 8 });
        let message = explain(denial, "v", path.as_ref(), place, ids);
        let (_, rest) = message.split_once("un `")?;
        Some(rest.split_once('`')?.0.to_owned())
    };
    for (denial, path, place, expected) in [
        (
            Denial::Write,
            "/a/it's $x",
            Place::Data,
            Some(r#"sudo chown -R 7:8 "/a/it's "'$x'"#),
        ),
        (
            Denial::ChangeOwner,
            "/opt/a",
            Place::Empty,
            Some("sudo chown 7:8 /opt/a"),
        ),
        (
            Denial::Read,
            "/a",
            Place::Data,
            Some("sudo setfacl -R -m u:7:rX /a"),
        ),
        (Denial::WriteOwn, "/a b", Place::Data, Some("chmod -R g+w '/a b'")),
        (
            Denial::OpenDevice,
            "/dev/a",
            Place::System,
            Some("sudo setfacl -m u:7:rw /dev/a"),
        ),
        (
            Denial::Create,
            "/a/new",
            Place::Data,
            Some("sudo install -d -o 7 -g 8 /a/new"),
        ),
        (Denial::Create, "/etc/new", Place::System, None),
        (Denial::Write, "/etc", Place::System, None),
        (Denial::WriteOwn, "/home/dev", Place::System, None),
        (Denial::Write, "/a\nb", Place::Data, None),
        (Denial::Write, "/a`b", Place::Data, None),
    ] {
        assert_eq!(command(denial, path, place).as_deref(), expected);
    }
}

#[test]
fn a_sub_path_is_resolved_and_never_leads_out_of_its_volume() {
    let dir = tempfile::tempdir().unwrap();
    let top = dir.path().canonicalize().unwrap().join("volume");
    fs::create_dir_all(top.join("real")).unwrap();
    std::os::unix::fs::symlink("real", top.join("link")).unwrap();
    std::os::unix::fs::symlink("..", top.join("out")).unwrap();
    std::os::unix::fs::symlink("../absent", top.join("dangling")).unwrap();
    let accessor = Accessor {
        container: &Container::default(),
        user: &user(54_321, &[]),
        single_id: false,
    };
    let denied = |sub_path: &str| {
        let file = HostFile {
            volume: "v".into(),
            top: top.clone(),
            sub_path: sub_path.into(),
            is_writable: true,
            is_claim: true,
        };
        inspect(&accessor, &file, Location::resolve(&file)?).map(|(path, _)| path)
    };
    // Only UID 0 stands for the node's user.
    let is_own = fs::metadata(&top).unwrap().uid() == 0;
    assert_eq!(denied("link"), is_own.then(|| top.join("real")));
    assert_eq!(denied("link/missing"), is_own.then(|| top.join("real")));
    for sub_path in ["out", "dangling", "dangling/new", "missing/../../new"] {
        assert_eq!(denied(sub_path), None, "{sub_path}");
    }
}
