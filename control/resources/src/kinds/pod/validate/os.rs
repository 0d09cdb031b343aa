//! `spec.os`, the fields that it rules out, and `windowsOptions`.

use serde_json::Value;

use crate::{
    kinds::pod::each_container,
    validate::{Errors, Path, fields, names},
    value::{flag, get, has, text},
};

const OPTIONS: &str = "securityContext.windowsOptions";
const HOST_PROCESS: &str = "securityContext.windowsOptions.hostProcess";
const NOT_ON_WINDOWS: &str = "cannot be set for a windows pod";
/// The fields of a pod's or container's security context that a Windows pod may not set.
const LINUX_ONLY: &[&str] = &[
    "allowPrivilegeEscalation",
    "appArmorProfile",
    "capabilities",
    "fsGroup",
    "fsGroupChangePolicy",
    "privileged",
    "procMount",
    "readOnlyRootFilesystem",
    "runAsGroup",
    "runAsUser",
    "seLinuxChangePolicy",
    "seLinuxOptions",
    "seccompProfile",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "sysctls",
];

pub(super) fn all(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let os = text(spec, "os.name");
    match os {
        "" if has(spec, "os") => errors.required(&path.field("os.name"), ""),
        "" | "linux" => {}
        "windows" => {
            fields::forbid(
                errors,
                path,
                spec,
                &["hostIPC", "hostPID", "hostUsers", "shareProcessNamespace"],
                NOT_ON_WINDOWS,
            );
            fields::forbid(
                errors,
                path,
                spec,
                &["resources"],
                "may not be set for a windows pod",
            );
        }
        _ => errors.not_supported(&path.field("os"), os, &["linux", "windows"]),
    }
    security_context(errors, path, spec, os);
    each_container(path, spec, |path, container| {
        security_context(errors, path, container, os)
    });
    host_process(errors, path, spec);
}

fn security_context(errors: &mut Errors, path: &Path<'_>, owner: &Value, os: &str) {
    match os {
        "linux" => fields::forbid(
            errors,
            path,
            owner,
            &[OPTIONS],
            "windows options cannot be set for a linux pod",
        ),
        "windows" => fields::forbid(
            errors,
            &path.field("securityContext"),
            &owner["securityContext"],
            LINUX_ONLY,
            NOT_ON_WINDOWS,
        ),
        _ => {}
    }
    fields::member(errors, path, owner, OPTIONS, |errors, path, options| {
        fields::optional_name(
            errors,
            path,
            options,
            "gmsaCredentialSpecName",
            names::dns1123_subdomain,
        );
        if options["gmsaCredentialSpec"] == "" {
            errors.invalid(
                &path.field("gmsaCredentialSpec"),
                "",
                "gmsaCredentialSpec cannot be an empty string",
            );
        }
        fields::optional_name(errors, path, options, "runAsUserName", user_name);
    });
}

/// Checks the user of `[DOMAIN\]USER`.
fn user_name(name: &str) -> Vec<String> {
    const RESERVED: &str = r#""/\:;|=,+*?<>@[]"#;
    let user = name.split_once('\\').map_or(name, |(_, user)| user);
    vec![if name.is_empty() {
        "runAsUserName cannot be an empty string".into()
    } else if user.contains('\\') {
        "runAsUserName cannot contain more than one backslash".into()
    } else if user.is_empty() {
        "runAsUserName's User cannot be empty".into()
    } else if user.len() > 104 {
        "runAsUserName's User length must not be longer than 104 characters".into()
    } else if user.trim_matches(['.', ' ']).is_empty() {
        "runAsUserName's User cannot contain only periods or spaces".into()
    } else if user.contains(|c| RESERVED.contains(c)) {
        format!("runAsUserName's User cannot contain the following characters: {RESERVED}")
    } else {
        return Vec::new();
    }]
}

fn host_process(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let setting = |owner| get(owner, HOST_PROCESS).and_then(Value::as_bool);
    let pod_setting = setting(spec);
    let mut any = false;
    let mut all = true;
    each_container(path, spec, |path, container| {
        let is_on = setting(container).or(pod_setting).unwrap_or_default();
        if pod_setting == Some(!is_on) {
            let detail = format!(
                "pod hostProcess value must be identical if both are specified, was {}",
                !is_on
            );
            errors.invalid(&path.field(HOST_PROCESS), is_on, &detail);
        }
        any |= is_on;
        all &= is_on;
    });
    if any && !all {
        errors.invalid(
            path,
            "",
            "If pod contains any hostProcess containers then all containers must be HostProcess containers",
        );
    }
    if any && !flag(spec, "hostNetwork") {
        errors.invalid(
            &path.field("hostNetwork"),
            false,
            "hostNetwork must be true if pod contains any hostProcess containers",
        );
    }
}
