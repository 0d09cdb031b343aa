//! The environment and the command line of a container, in the order Kubernetes documents: the image's,
//! service links, `envFrom`, `env`; `$(NAME)` is expanded in values, command and arguments.

mod budget;
mod file;
mod variables;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{ConfigMap, Container, EnvVar, Pod, Secret};
use skiff_pod_spec::{
    downward,
    expand::{MAX_BYTES, expand, link_bytes},
};
use skiff_protocol::messages::StartFailure;
use skiff_traffic::ServiceLinks;
use skiff_volume::{BindError, Mounted};

pub(crate) use self::{
    budget::{Budget, PodBudget},
    variables::Variables,
};

/// The bytes that a variable counts besides its name and value, for the memory that holds it.
const VARIABLE_OVERHEAD: usize = 128;

/// The reason that a container's environment cannot be built. Missing objects and keys are reported in the
/// kubelet's words.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the environment is larger than {MAX_BYTES} bytes, together with the command lines")]
    TooLarge,
    #[error(
        "the environments and command lines of the pod's containers are larger than {} bytes together",
        budget::MAX_POD_BYTES
    )]
    PodTooLarge,
    #[error(
        "the variables for the namespace's Services make the environment too large; set enableServiceLinks: false"
    )]
    TooManyLinks,
    #[error("{}", StartFailure::NotFound { kind: "configmap", name: .0 })]
    ConfigMapNotFound(String),
    #[error("{}", StartFailure::NotFound { kind: "secret", name: .0 })]
    SecretNotFound(String),
    #[error("{}", StartFailure::MissingVariableKey { key, kind, namespace, name })]
    MissingKey {
        key: String,
        kind: &'static str,
        namespace: String,
        name: String,
    },
    #[error(transparent)]
    Downward(#[from] downward::Error),
    #[error(transparent)]
    Volume(#[from] BindError),
    #[error(transparent)]
    File(#[from] file::Error),
}

/// The inputs of a container's environment.
#[derive(Debug)]
pub(crate) struct Input<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    /// The referenced ConfigMaps that exist, by name.
    pub config_maps: &'a BTreeMap<String, Arc<ConfigMap>>,
    /// The referenced Secrets that exist, by name.
    pub secrets: &'a BTreeMap<String, Arc<Secret>>,
    /// The node's facts for the downward API.
    pub facts: &'a downward::Facts,
    /// Volumes, for variables from files.
    pub volumes: &'a Mounted,
    pub budget: &'a Budget,
}

/// Returns the names of the ConfigMaps and Secrets that a container's environment refers to.
pub(crate) fn references(container: &Container) -> (Vec<String>, Vec<String>) {
    let mut maps = Vec::new();
    let mut secrets = Vec::new();
    for from in container.env_from.iter().flatten() {
        maps.extend(from.config_map_ref.iter().map(|r| r.name.clone()));
        secrets.extend(from.secret_ref.iter().map(|r| r.name.clone()));
    }
    for source in container
        .env
        .iter()
        .flatten()
        .filter_map(|var| var.value_from.as_ref())
    {
        maps.extend(source.config_map_key_ref.iter().map(|r| r.name.clone()));
        secrets.extend(source.secret_key_ref.iter().map(|r| r.name.clone()));
    }
    for list in [&mut maps, &mut secrets] {
        list.sort();
        list.dedup();
    }
    (maps, secrets)
}

/// Returns the variables that the pod defines, together with its service links.
///
/// # Errors
/// Fails if, for example, a ConfigMap, Secret or key is missing. The container then waits with
/// `CreateContainerConfigError`.
pub(crate) fn environment<'a>(input: &Input<'_>, links: &'a ServiceLinks) -> Result<Variables<'a>, Error> {
    let mut given = Variables::new(links);
    let add = |given: &mut Variables<'_>, name: &str, value: String| {
        input.budget.take(VARIABLE_OVERHEAD + name.len() + value.len())?;
        given.set(name, value);
        Ok::<_, Error>(())
    };

    for from in input.container.env_from.iter().flatten() {
        let prefix = from.prefix.as_deref().unwrap_or_default();
        if let Some(reference) = &from.config_map_ref {
            match input.config_maps.get(&reference.name) {
                Some(map) => {
                    for (key, value) in map.data.iter().flatten() {
                        add(&mut given, &format!("{prefix}{key}"), value.clone())?;
                    }
                }
                None if reference.optional == Some(true) => {}
                None => return Err(Error::ConfigMapNotFound(reference.name.clone())),
            }
        }
        if let Some(reference) = &from.secret_ref {
            match input.secrets.get(&reference.name) {
                Some(secret) => {
                    for (key, value) in secret.data.iter().flatten() {
                        let value = String::from_utf8_lossy(&value.0).into_owned();
                        add(&mut given, &format!("{prefix}{key}"), value)?;
                    }
                }
                None if reference.optional == Some(true) => {}
                None => return Err(Error::SecretNotFound(reference.name.clone())),
            }
        }
    }
    for variable in input.container.env.iter().flatten() {
        if let Some(value) = value_of(input, variable, &given)? {
            add(&mut given, &variable.name, value)?;
        }
    }
    let bytes = given.links().map(|(name, value)| link_bytes(name, value));
    input.budget.take(bytes.sum()).map_err(|_| Error::TooManyLinks)?;
    Ok(given)
}

fn value_of(input: &Input<'_>, variable: &EnvVar, given: &Variables<'_>) -> Result<Option<String>, Error> {
    let namespace = skiff_pod_spec::pod::namespace(input.pod);
    let Some(source) = &variable.value_from else {
        let value = variable.value.as_deref().unwrap_or_default();
        return expand_within(input.budget, value, |name| given.get(name)).map(Some);
    };
    if let Some(reference) = &source.field_ref {
        let value = downward::pod(input.pod, &reference.field_path, input.facts)?;
        return Ok(Some(value));
    }
    if let Some(reference) = &source.resource_field_ref {
        let value = downward::resource(input.pod, input.container, reference, input.facts)?;
        return Ok(Some(value));
    }
    if let Some(reference) = &source.file_key_ref {
        let volume = input.volumes.path(&reference.volume_name)?;
        return Ok(file::value(volume, reference)?);
    }
    if let Some(reference) = &source.config_map_key_ref {
        let optional = reference.optional == Some(true);
        let map = input.config_maps.get(&reference.name);
        let value = map.map(|map| map.data.as_ref()?.get(&reference.key).cloned());
        return match value {
            Some(Some(value)) => Ok(Some(value)),
            _ if optional => Ok(None),
            Some(None) => Err(Error::MissingKey {
                key: reference.key.clone(),
                kind: "ConfigMap",
                namespace: namespace.to_owned(),
                name: reference.name.clone(),
            }),
            None => Err(Error::ConfigMapNotFound(reference.name.clone())),
        };
    }
    if let Some(reference) = &source.secret_key_ref {
        let optional = reference.optional == Some(true);
        let secret = input.secrets.get(&reference.name);
        let value = secret.map(|secret| secret.data.as_ref()?.get(&reference.key));
        return match value {
            Some(Some(value)) => Ok(Some(String::from_utf8_lossy(&value.0).into_owned())),
            _ if optional => Ok(None),
            Some(None) => Err(Error::MissingKey {
                key: reference.key.clone(),
                kind: "Secret",
                namespace: namespace.to_owned(),
                name: reference.name.clone(),
            }),
            None => Err(Error::SecretNotFound(reference.name.clone())),
        };
    }
    Ok(Some(String::new()))
}

/// Returns argv: `command` replaces the image's entrypoint and its arguments, `args` only the arguments.
///
/// # Errors
/// Fails if argv and the commands of the container's probes exceed the budget.
pub(crate) fn arguments(
    container: &Container,
    entrypoint: &[String],
    cmd: &[String],
    given: &Variables<'_>,
    budget: &Budget,
) -> Result<Vec<String>, Error> {
    // Probes expand their commands each time that they run.
    let probes = [
        &container.startup_probe,
        &container.readiness_probe,
        &container.liveness_probe,
    ];
    for exec in probes
        .into_iter()
        .flatten()
        .filter_map(|probe| probe.exec.as_ref())
    {
        expand_literals(budget, container, exec.command.as_deref().unwrap_or_default())?;
    }
    let expanded = |words| expand_all(budget, words, |name| given.get(name));
    let command = container.command.as_deref().filter(|command| !command.is_empty());
    let args = container.args.as_deref().filter(|args| !args.is_empty());
    // `ENTRYPOINT [""]` resets the entrypoint of a base image, as in containerd and Docker.
    let entrypoint: &[String] = if entrypoint == [""] { &[] } else { entrypoint };
    Ok(match (command, args) {
        (Some(command), args) => [expanded(command)?, expanded(args.unwrap_or_default())?].concat(),
        (None, Some(args)) => [entrypoint.to_vec(), expanded(args)?].concat(),
        (None, None) => [entrypoint, cmd].concat(),
    })
}

/// Returns the command of an exec probe. As in the kubelet, `$(NAME)` becomes the literal `value` in `env`,
/// which is empty for a variable with `valueFrom`. So no secret appears in a probe's command line or events.
pub(crate) fn probe_command(container: &Container, command: &[String]) -> Result<Vec<String>, Error> {
    expand_literals(&Budget::default(), container, command)
}

fn expand_literals(budget: &Budget, container: &Container, words: &[String]) -> Result<Vec<String>, Error> {
    let variables = container.env.iter().flatten();
    let values: HashMap<&str, &str> = variables
        .map(|variable| {
            (
                variable.name.as_str(),
                variable.value.as_deref().unwrap_or_default(),
            )
        })
        .collect();
    expand_all(budget, words, |name| values.get(name).copied())
}

/// Expands `$(NAME)` in the words of a command line, and takes their size from the budget.
fn expand_all<'a>(
    budget: &Budget,
    words: &[String],
    value_of: impl Fn(&str) -> Option<&'a str>,
) -> Result<Vec<String>, Error> {
    let word = |text: &String| {
        let word = expand_within(budget, text, &value_of)?;
        budget.take(word.len())?;
        Ok(word)
    };
    words.iter().map(word).collect()
}

/// Expands `$(NAME)`, and fails before it copies more than the budget has left. The caller takes the size of
/// the result.
fn expand_within<'a>(
    budget: &Budget,
    text: &str,
    value_of: impl Fn(&str) -> Option<&'a str>,
) -> Result<String, Error> {
    let bytes = std::cell::Cell::new(0);
    let expanded = expand(text, |name| {
        let value = value_of(name)?;
        bytes.set(bytes.get() + value.len());
        if bytes.get() > budget.left() {
            return None;
        }
        Some(value.to_owned())
    });
    if bytes.get() > budget.left() {
        budget.take(bytes.get())?;
    }
    Ok(expanded)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_probe_command_gets_only_literal_values() {
        let container = serde_json::from_value(json!({"name": "c", "env": [
            {"name": "A", "value": "1"}, {"name": "A", "value": "2"}, {"name": "B", "value": "$(A)"},
            {"name": "S", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
        ]}))
        .expect("container");
        let command = ["-U$(A)", "$(B)", "$(S)", "$(date)", "$$(A)"].map(String::from);
        assert_eq!(
            probe_command(&container, &command).expect("command"),
            ["-U2", "$(A)", "", "$(date)", "$(A)"]
        );
    }

    fn facts() -> downward::Facts {
        downward::Facts {
            node_name: "node".into(),
            host_ips: vec![IpAddr::from([192, 0, 2, 1])],
            pod_ips: vec![
                IpAddr::from([10, 1, 0, 7]),
                IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 7]),
            ],
            cpu_milli: 2000,
            memory: 1 << 30,
            ephemeral_storage: 1 << 40,
        }
    }

    fn pod(container: serde_json::Value) -> Pod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u", "labels": {"app": "web"}},
            "spec": {"containers": [container], "serviceAccountName": "sa"}
        }))
        .expect("pod")
    }

    pub(super) fn links() -> ServiceLinks {
        let service =
            json!({"metadata": {"name": "s"}, "spec": {"clusterIP": "10.0.0.1", "ports": [{"port": 80}]}});
        ServiceLinks::new([&serde_json::from_value(service).expect("service")])
    }

    fn run(container: serde_json::Value) -> Result<Vec<String>, Error> {
        let pod = pod(container);
        let secret: Secret = serde_json::from_value(json!({"data": {"k": "dg=="}})).expect("secret");
        let map: ConfigMap =
            serde_json::from_value(json!({"data": {"k": "v", "l": "w"}})).expect("config map");
        let input = Input {
            pod: &pod,
            container: &pod.spec.as_ref().expect("spec").containers[0],
            config_maps: &[("m".to_owned(), Arc::new(map))].into(),
            secrets: &[("known".to_owned(), Arc::new(secret))].into(),
            facts: &facts(),
            volumes: &Mounted::default(),
            budget: &Budget::default(),
        };
        Ok(environment(&input, &links())?.for_process(&[], &[]))
    }

    fn get<'a>(env: &'a [String], name: &str) -> Option<&'a str> {
        env.iter()
            .find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))
    }

    #[test]
    fn values_come_from_everywhere_and_refer_to_earlier_ones() {
        let env = run(json!({
            "name": "c",
            "envFrom": [{"prefix": "P_", "configMapRef": {"name": "m"}}],
            "env": [
                {"name": "A", "value": "1"},
                {"name": "B", "value": "$(A)-$(P_k)-$(NONE)-$$(A)-$(S_PORT)"},
                {"name": "K", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "l"}}},
                {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
                {"name": "APP", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['app']"}}},
                {"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
                {"name": "NO", "valueFrom": {"configMapKeyRef": {"name": "x", "key": "y", "optional": true}}}
            ]
        }))
        .expect("environment");
        assert_eq!(get(&env, "B"), Some("1-v-$(NONE)-$(A)-tcp://10.0.0.1:80"));
        assert_eq!(get(&env, "K"), Some("w"));
        assert_eq!(get(&env, "IP"), Some("10.1.0.7"));
        assert_eq!(get(&env, "APP"), Some("web"));
        assert_eq!(get(&env, "CPU"), Some("2"));
        assert_eq!(get(&env, "NO"), None);
        assert_eq!(get(&env, "S_PORT"), Some("tcp://10.0.0.1:80"));
    }

    #[test]
    fn secrets_are_read_and_optional_sources_may_be_absent() {
        let absent = json!({"name": "absent", "optional": true});
        let env = run(json!({
            "name": "c",
            "envFrom": [{"secretRef": {"name": "known"}}, {"secretRef": absent}, {"configMapRef": absent}],
            "env": [
                {"name": "S", "valueFrom": {"secretKeyRef": {"name": "known", "key": "k"}}},
                {"name": "NO", "valueFrom": {"secretKeyRef": {"name": "known", "key": "y", "optional": true}}},
            ]
        }))
        .expect("environment");
        assert_eq!(
            ["k", "S", "NO"].map(|name| get(&env, name)),
            [Some("v"), Some("v"), None]
        );
    }

    #[test]
    fn a_resource_may_be_that_of_a_named_container() {
        let read = |name: &str| {
            let reference = json!({"containerName": name, "resource": "limits.cpu", "divisor": "1m"});
            let env = json!([{"name": "CPU", "valueFrom": {"resourceFieldRef": reference}}]);
            run(json!({"name": "c", "env": env, "resources": {"limits": {"cpu": "1"}}}))
        };
        assert_eq!(get(&read("c").expect("environment"), "CPU"), Some("1000"));
        read("other").expect_err("no such container");
    }

    #[test]
    fn what_is_missing_is_named() {
        let wanted = json!({"name": "c", "envFrom": [{"secretRef": {"name": "s"}}]});
        assert_eq!(
            run(wanted).expect_err("missing").to_string(),
            "secret \"s\" not found"
        );
        let wanted = json!({"name": "c", "env": [
            {"name": "K", "valueFrom": {"configMapKeyRef": {"name": "m", "key": "zz"}}}]});
        assert_eq!(
            run(wanted).expect_err("missing").to_string(),
            "couldn't find key zz in ConfigMap n/m"
        );
    }

    #[test]
    fn command_and_args_replace_entrypoint_and_cmd() {
        let container = |value| serde_json::from_value::<Container>(value).expect("container");
        let entry = vec!["e".to_owned()];
        let cmd = vec!["c".to_owned()];
        let links = links();
        let mut given = Variables::new(&links);
        given.set("A", "1".into());
        let run =
            |value| arguments(&container(value), &entry, &cmd, &given, &Budget::default()).expect("argv");
        assert_eq!(run(json!({"name": "x"})), ["e", "c"]);
        assert_eq!(run(json!({"name": "x", "args": ["$(A)"]})), ["e", "1"]);
        assert_eq!(
            run(json!({"name": "x", "args": ["$(S_SERVICE_PORT)"]})),
            ["e", "80"]
        );
        assert_eq!(run(json!({"name": "x", "command": ["r"]})), ["r"]);
        assert_eq!(
            run(json!({"name": "x", "command": ["r"], "args": ["s"]})),
            ["r", "s"]
        );
    }

    #[test]
    fn an_entrypoint_of_one_empty_word_is_none() {
        let run = |value| {
            let container: Container = serde_json::from_value(value).expect("container");
            arguments(
                &container,
                &[String::new()],
                &["c".to_owned()],
                &Variables::new(&links()),
                &Budget::default(),
            )
            .expect("argv")
        };
        assert_eq!(run(json!({"name": "x"})), ["c"]);
        assert_eq!(run(json!({"name": "x", "args": ["a"]})), ["a"]);
    }
}
