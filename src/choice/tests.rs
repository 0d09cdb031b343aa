//! Tests of the choice, on data directories with real keys and kubeconfigs.

use skiff_control::pki::{self, Pki, ServerEndpoint};
use tempfile::TempDir;

use super::{Effect::*, Reach::*, *};

/// A machine with the named clusters `shop` and `blog`, and perhaps an unnamed one.
struct Machine {
    dir: TempDir,
    base: PathBuf,
}

/// Writes the files of a server that has run, and returns its kubeconfig.
fn create(data: &Path, port: u16) -> PathBuf {
    std::fs::create_dir_all(data).unwrap();
    std::fs::write(data.join("server.lock"), "").unwrap();
    let pki = Pki::open(&data.join("pki")).unwrap();
    let server = ServerEndpoint::only(format!("https://127.0.0.1:{port}"));
    let identity = pki.issue_client("kubernetes-admin", &[]).unwrap();
    let text = pki::kubeconfig(
        &pki.ca_pem(),
        &[server],
        pki::CLUSTER,
        "kubernetes-admin",
        &identity,
    );
    std::fs::write(data.join("kubeconfig"), text).unwrap();
    data.join("kubeconfig")
}

fn given<T>(value: impl Into<T>, source: Source) -> Option<Sourced<T>> {
    Some(Sourced {
        value: value.into(),
        source,
    })
}

impl Machine {
    fn new(has_unnamed: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let base = dir.path().join("base");
        create(&named::data_dir(&base, "shop"), 16000);
        create(&named::data_dir(&base, "blog"), 16010);
        if has_unnamed {
            create(&base, 6443);
        }
        // The directories of a cluster on another machine are not here.
        let remote = create(&dir.path().join("elsewhere"), 7443);
        std::fs::rename(remote, dir.path().join("remote")).unwrap();
        let foreign = "{current-context: a, contexts: [{name: a, context: {cluster: a, user: a}}], \
                       clusters: [{name: a, cluster: {server: 'https://127.0.0.1:6443'}}]}";
        std::fs::write(dir.path().join("foreign"), foreign).unwrap();
        std::fs::write(dir.path().join("broken"), "clusters: [").unwrap();
        std::fs::copy(
            named::data_dir(&base, "shop").join("kubeconfig"),
            dir.path().join("copy"),
        )
        .unwrap();
        Self { dir, base }
    }

    fn kubeconfig(&self, name: &str) -> PathBuf {
        match name {
            "shop" | "blog" => named::data_dir(&self.base, name).join("kubeconfig"),
            "unnamed" => self.base.join("kubeconfig"),
            _ => self.dir.path().join(name),
        }
    }

    /// Returns the selectors of a command without flags. The configuration file stands in for the default
    /// data directory.
    fn selectors(&self, ambient: &str) -> Selectors {
        Selectors {
            data_dir: given(&self.base, Source::File),
            ambient: vec![self.kubeconfig(ambient)],
            ..Selectors::default()
        }
    }
}

/// Names the chosen cluster.
fn outcome(selectors: &Selectors, reach: Reach, effect: Effect) -> String {
    match choose(selectors, reach, effect) {
        Ok(choice) if choice.remote.is_some() => "remote".into(),
        Ok(choice) => choice.paths.name().unwrap_or("unnamed").into(),
        Err(_) => "refused".into(),
    }
}

#[test]
fn commands_follow_kubeconfig_to_a_cluster_of_skiff_unless_they_start_or_destroy_one() {
    let both = Machine::new(true);
    let only_named = Machine::new(false);
    for (machine, ambient, reach, effect, expected) in [
        (&both, "shop", Api, Changes, "shop"),
        (&both, "shop", Directories, Reads, "shop"),
        (&both, "copy", Directories, Changes, "shop"),
        (&both, "shop", Starts, Changes, "unnamed"),
        (&both, "shop", Exports, Reads, "unnamed"),
        (&both, "shop", Directories, Destroys, "refused"),
        (&both, "shop", Api, Destroys, "refused"),
        (&both, "unnamed", Directories, Destroys, "unnamed"),
        (&both, "remote", Api, Changes, "remote"),
        (&both, "remote", Directories, Reads, "unnamed"),
        (&both, "remote", Directories, Destroys, "refused"),
        (&both, "shop", Either, Reads, "shop"),
        (&both, "remote", Either, Reads, "remote"),
        (&both, "remote", Either, Destroys, "refused"),
        (&both, "foreign", Either, Reads, "unnamed"),
        (&only_named, "remote", Either, Reads, "remote"),
        (&only_named, "remote", Either, Destroys, "remote"),
        (&only_named, "shop", Either, Destroys, "refused"),
        (&only_named, "shop", Exports, Reads, "shop"),
        (&only_named, "shop", Api, Destroys, "shop"),
        (&only_named, "shop", Directories, Destroys, "refused"),
        (&only_named, "remote", Directories, Destroys, "unnamed"),
    ] {
        let found = outcome(&machine.selectors(ambient), reach, effect);
        assert_eq!(found, expected, "{ambient} {reach:?} {effect:?}");
    }
}

/// Tries every combination of selectors and commands.
#[test]
fn flags_always_win_and_no_command_destroys_or_changes_a_cluster_unannounced() {
    let machine = Machine::new(true);
    let names = [
        None,
        given("blog", Source::Flag),
        given("blog", Source::Environment),
    ];
    let sources = [Source::File, Source::Environment, Source::Flag];
    let commands = [Starts, Exports, Directories, Api, Either]
        .map(|reach| [Reads, Changes, Destroys].map(|effect| (reach, effect)));
    for ambient in [
        "shop", "blog", "unnamed", "remote", "foreign", "broken", "missing",
    ] {
        for (name, source) in names.iter().flat_map(|name| sources.map(|source| (name, source))) {
            let selectors = Selectors {
                name: name.clone(),
                data_dir: given(&machine.base, source),
                ..machine.selectors(ambient)
            };
            let alone = outcome(
                &Selectors {
                    ambient: Vec::new(),
                    ..selectors.clone()
                },
                Api,
                Reads,
            );
            let is_typed = source == Source::Flag || has_source(name, Source::Flag);
            let disagrees = ["shop", "blog", "unnamed", "remote"].contains(&ambient) && ambient != alone;
            for (reach, effect) in commands.into_iter().flatten() {
                let case = format!("{selectors:?} {reach:?} {effect:?}");
                let found = outcome(&selectors, reach, effect);
                match (is_typed || !disagrees || reach == Starts, effect) {
                    (_, Destroys) if !is_typed && ["broken", "missing"].contains(&ambient) => {
                        assert_eq!(found, "refused", "{case}");
                    }
                    (true, _) => assert_eq!(found, alone, "{case}"),
                    (false, Destroys) => assert_eq!(found, "refused", "{case}"),
                    (false, _) => assert!([&*alone, ambient].contains(&&*found), "{case}"),
                }
                if let Ok(choice) = choose(&selectors, reach, effect) {
                    assert!(
                        choice.notice().is_some() || (effect == Reads && found == alone),
                        "{case}"
                    );
                }
            }
        }
    }
}

#[test]
fn what_a_purge_leaves_of_a_kubeconfig_leads_no_deletion_to_another_cluster() {
    let machine = Machine::new(true);
    std::fs::write(machine.kubeconfig("unmerged"), "{contexts: []}").unwrap();
    std::fs::write(machine.kubeconfig("contextless"), "{current-context: gone}").unwrap();
    skiff_sys::tree::remove(named::data_dir(&machine.base, "shop")).unwrap();
    let check = |files: &[&str], expected: &str| {
        let selectors = Selectors {
            ambient: files.iter().map(|file| machine.kubeconfig(file)).collect(),
            ..machine.selectors("")
        };
        assert_eq!(outcome(&selectors, Directories, Destroys), expected, "{files:?}");
    };
    for file in ["shop", "copy", "unmerged", "contextless"] {
        check(&[file], "refused");
    }
    check(&["shop", "unnamed"], "refused");
    check(&["shop", "foreign"], "refused");
    check(&["unnamed", "shop"], "unnamed");
    check(&["unmerged", "foreign"], "unnamed");
    check(&["/dev/null"], "unnamed");

    // A purge has left only the unnamed cluster's volumes, and the user deletes those in the same shell.
    for name in ["pki", "kubeconfig"] {
        skiff_sys::tree::remove(machine.base.join(name)).unwrap();
    }
    check(&["unnamed"], "unnamed");
    check(&["shop"], "refused");
    check(&["copy"], "refused");
}

#[test]
fn a_refusal_names_both_clusters_and_their_flags() {
    let machine = Machine::new(true);
    let refusal = choose(&machine.selectors("shop"), Directories, Destroys).unwrap_err();
    let base = machine.base.display();
    assert_eq!(
        refusal.to_string(),
        format!(
            "KUBECONFIG leads to cluster shop, but without it this command would act on the unnamed cluster in {base}; nothing was \
             changed. Choose with --name shop or --data-dir {base}"
        )
    );
}

#[test]
fn a_remedy_has_the_flags_that_lead_back_to_its_cluster() {
    let machine = Machine::new(true);
    let program = |selectors: Selectors, reach| choose(&selectors, reach, Reads).unwrap().program();
    let pinned = format!("skiff --data-dir {}", machine.base.display());
    assert_eq!(program(machine.selectors("unnamed"), Starts), "skiff");
    assert_eq!(program(machine.selectors("shop"), Api), "skiff --name shop");
    assert_eq!(program(machine.selectors("shop"), Starts), pinned);
    let typed = Selectors {
        data_dir: given(&machine.base, Source::Flag),
        ..machine.selectors("missing")
    };
    assert_eq!(program(typed, Api), pinned);
}

#[test]
fn the_flag_kubeconfig_chooses_any_cluster_that_the_command_can_act_on() {
    let machine = Machine::new(true);
    let with = |file| Selectors {
        kubeconfig: Some(machine.kubeconfig(file)),
        ..machine.selectors("blog")
    };
    assert_eq!(outcome(&with("copy"), Directories, Destroys), "shop");
    assert_eq!(outcome(&with("remote"), Api, Destroys), "remote");
    for file in ["remote", "foreign", "missing"] {
        assert_eq!(outcome(&with(file), Directories, Reads), "refused", "{file}");
        assert!(choose(&with(file), Api, Reads).unwrap().is_api_only(), "{file}");
        let choice = choose(&with(file), Either, Reads).unwrap();
        assert!(choice.server_paths().is_none() && !choice.has_paths, "{file}");
    }
    let contradicted = Selectors {
        name: given("blog", Source::Flag),
        ..with("shop")
    };
    assert_eq!(outcome(&contradicted, Directories, Reads), "refused");
    assert_eq!(outcome(&contradicted, Api, Destroys), "refused");
    assert_eq!(outcome(&contradicted, Either, Reads), "refused");
}

#[test]
fn a_restored_copy_is_told_from_its_original_by_its_address() {
    let machine = Machine::new(true);
    let original = named::data_dir(&machine.base, "shop");
    let clone = named::data_dir(&machine.base, "clone");
    std::fs::create_dir_all(clone.join("pki")).unwrap();
    for entry in paths::entries(&original.join("pki")) {
        std::fs::copy(entry.path(), clone.join("pki").join(entry.file_name())).unwrap();
    }
    std::fs::copy(create(&clone, 16020), machine.kubeconfig("copy-of-clone")).unwrap();
    assert_eq!(outcome(&machine.selectors("copy"), Directories, Reads), "shop");
    assert_eq!(
        outcome(&machine.selectors("copy-of-clone"), Directories, Reads),
        "clone"
    );

    // Neither another spelling of the address nor the end of the copy makes its kubeconfig lead to the
    // original.
    let respelled = std::fs::read_to_string(clone.join("kubeconfig"))
        .unwrap()
        .replace("127.0.0.1", "localhost");
    std::fs::write(machine.kubeconfig("respelled"), respelled).unwrap();
    let by_flag = Selectors {
        name: given("shop", Source::Environment),
        kubeconfig: Some(machine.kubeconfig("respelled")),
        ..machine.selectors("missing")
    };
    assert_eq!(
        choose(&by_flag, Directories, Destroys).unwrap().program(),
        "skiff --name clone"
    );
    skiff_sys::tree::remove(&clone).unwrap();
    assert_eq!(outcome(&by_flag, Directories, Destroys), "refused");
}

#[test]
fn a_restored_copy_does_not_answer_for_its_original_on_another_machine() {
    let machine = Machine::new(true);
    let own = std::fs::read_to_string(machine.kubeconfig("unnamed")).unwrap();
    std::fs::write(
        machine.kubeconfig("original"),
        own.replace("127.0.0.1", "original.test"),
    )
    .unwrap();
    let selectors = machine.selectors("original");
    assert_eq!(outcome(&selectors, Either, Reads), "remote");
    assert_eq!(outcome(&selectors, Either, Destroys), "refused");
}

#[test]
fn kubectl_keeps_the_users_kubeconfig_when_it_follows_that() {
    let machine = Machine::new(true);
    let variable = |ambient: &str| {
        let choice = choose(&machine.selectors(ambient), Api, Reads).unwrap();
        let kubectl = choice.kubectl(|| Ok("kubectl".into())).unwrap();
        kubectl.get_envs().find_map(|(_, value)| value.map(PathBuf::from))
    };
    assert_eq!(variable("copy"), None);
    assert_eq!(variable("foreign"), Some(machine.kubeconfig("unnamed")));
}

#[test]
fn the_variable_of_the_data_directory_keeps_a_script_among_its_clusters() {
    let machine = Machine::new(true);
    let other = Machine::new(false);
    let within = |ambient: PathBuf| Selectors {
        data_dir: given(&machine.base, Source::Environment),
        ambient: vec![ambient],
        ..Selectors::default()
    };
    assert_eq!(outcome(&within(machine.kubeconfig("shop")), Api, Changes), "shop");
    assert_eq!(
        outcome(&within(other.kubeconfig("shop")), Api, Changes),
        "unnamed"
    );
    assert_eq!(
        outcome(&within(other.kubeconfig("remote")), Api, Changes),
        "unnamed"
    );
}
