//! The sentences of events and statuses that `skiff why` understands.
//!
//! The API has only text for them. Each type here writes its sentence with [`fmt::Display`], and `find`
//! recovers it from a message that may have further text around it. Where Kubernetes has a sentence, the
//! words are the same, so its messages are understood too.

use std::fmt;

/// The reason that a node cannot set up a pod or create a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartFailure<'a> {
    /// `runAsNonRoot` is set, and the image's user is root.
    RootImage,
    /// `runAsNonRoot` is set, and the image gives its user by this name.
    NonNumericUser(&'a str),
    /// `runAsNonRoot` is set, and `runAsUser` is 0.
    RunAsRoot,
    /// The node can map no user but 0.
    NoSubordinateIds,
    /// The image has no user of this name.
    UnknownUser(&'a str),
    /// The image has no group of this name.
    UnknownGroup(&'a str),
    /// The node has not loaded the AppArmor profile that `RuntimeDefault` stands for.
    DefaultProfileNotLoaded,
    /// Neither the container nor its image has a command.
    NoCommand,
    /// The node has the image, but the pod lacks the credentials with which it was pulled.
    ImageNeedsCredentials,
    /// The pod asks a rootless node for a user namespace.
    UserNamespaceNeedsRoot,
    /// An object that the pod refers to does not exist.
    NotFound {
        /// The kind in one word, such as `configmap`.
        kind: &'a str,
        /// The object's name.
        name: &'a str,
    },
    /// A variable refers to a key that does not exist.
    MissingVariableKey {
        /// The key.
        key: &'a str,
        /// The kind, `ConfigMap` or `Secret`.
        kind: &'a str,
        /// The object's namespace.
        namespace: &'a str,
        /// The object's name.
        name: &'a str,
    },
    /// A volume refers to a key that does not exist.
    MissingVolumeKey {
        /// The kind of the volume's source in one word, such as `secret`.
        kind: &'a str,
        /// The key.
        key: &'a str,
    },
}

impl fmt::Display for StartFailure<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RootImage => out.write_str("container has runAsNonRoot and image will run as root"),
            Self::NonNumericUser(user) => write!(
                out,
                "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root"
            ),
            Self::RunAsRoot => out.write_str("container's runAsUser breaks non-root policy"),
            Self::NoSubordinateIds => {
                out.write_str("the user who runs this node has no range in /etc/subuid and /etc/subgid")
            }
            Self::UnknownUser(user) => write!(
                out,
                "unable to find user {user}: no matching entries in passwd file"
            ),
            Self::UnknownGroup(group) => write!(
                out,
                "unable to find group {group}: no matching entries in group file"
            ),
            Self::DefaultProfileNotLoaded => {
                out.write_str("AppArmor profile \"skiff-default\" is not loaded on this node")
            }
            Self::NoCommand => out.write_str("no command specified"),
            Self::ImageNeedsCredentials => {
                out.write_str("this node's copy was pulled with a Secret or a login")
            }
            Self::UserNamespaceNeedsRoot => {
                out.write_str("a rootless node cannot give a pod its own user namespace")
            }
            Self::NotFound { kind, name } => write!(out, "{kind} \"{name}\" not found"),
            Self::MissingVariableKey {
                key,
                kind,
                namespace,
                name,
            } => {
                write!(out, "couldn't find key {key} in {kind} {namespace}/{name}")
            }
            Self::MissingVolumeKey { kind, key } => write!(out, "references non-existent {kind} key: {key}"),
        }
    }
}

impl<'a> StartFailure<'a> {
    /// Finds the failure that a message tells of.
    pub fn find(message: &'a str) -> Option<Self> {
        let constant = [
            Self::RootImage,
            Self::RunAsRoot,
            Self::NoSubordinateIds,
            Self::DefaultProfileNotLoaded,
            Self::NoCommand,
            Self::ImageNeedsCredentials,
            Self::UserNamespaceNeedsRoot,
        ];
        let with_values = [
            between(message, "non-numeric user (", ")").map(Self::NonNumericUser),
            between(message, "unable to find user ", ":").map(Self::UnknownUser),
            between(message, "unable to find group ", ":").map(Self::UnknownGroup),
            Self::not_found(message),
            Self::missing_variable_key(message),
            Self::missing_volume_key(message),
        ];
        // A candidate counts only if the message has its whole sentence.
        let mut candidates = constant.into_iter().chain(with_values.into_iter().flatten());
        candidates.find(|candidate| message.contains(&candidate.to_string()))
    }

    fn not_found(message: &'a str) -> Option<Self> {
        let (start, name) = message.split_once("\" not found")?.0.rsplit_once(" \"")?;
        let kind = last_word(start);
        Some(Self::NotFound { kind, name })
    }

    fn missing_variable_key(message: &'a str) -> Option<Self> {
        let (key, rest) = message.split_once("couldn't find key ")?.1.split_once(" in ")?;
        let (kind, rest) = rest.split_once(' ')?;
        let (namespace, name) = first_word(rest).split_once('/')?;
        Some(Self::MissingVariableKey {
            key,
            kind,
            namespace,
            name,
        })
    }

    fn missing_volume_key(message: &'a str) -> Option<Self> {
        let (kind, rest) = message
            .split_once("references non-existent ")?
            .1
            .split_once(" key: ")?;
        let key = first_word(rest);
        Some(Self::MissingVolumeKey { kind, key })
    }
}

/// The message of a container that waits to repeat a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullBackOff<'a> {
    /// The container's image.
    pub image: &'a str,
    /// The error of the last pull.
    pub cause: &'a str,
}

impl fmt::Display for PullBackOff<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "Back-off pulling image \"{}\": ErrImagePull: {}",
            self.image, self.cause
        )
    }
}

impl<'a> PullBackOff<'a> {
    /// Finds the back-off that a message tells of.
    pub fn find(message: &'a str) -> Option<Self> {
        let rest = message.split_once("Back-off pulling image \"")?.1;
        let (image, cause) = rest.split_once("\": ErrImagePull: ")?;
        Some(Self { image, cause })
    }
}

/// The message of an `Unhealthy` event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailedProbe<'a> {
    /// `Startup`, `Liveness` or `Readiness`.
    pub kind: &'a str,
    /// The result, such as `failed: connection refused`.
    pub result: &'a str,
}

impl fmt::Display for FailedProbe<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} probe {}", self.kind, self.result)
    }
}

impl<'a> FailedProbe<'a> {
    /// Finds the probe that a message tells of.
    pub fn find(message: &'a str) -> Option<Self> {
        let (start, result) = message.split_once(" probe ")?;
        let kind = last_word(start);
        Some(Self { kind, result })
    }

    /// Whether failures of this probe stop the container.
    pub fn stops_container(&self) -> bool {
        matches!(self.kind, "Startup" | "Liveness")
    }
}

/// The message of a Gateway's listener that a node cannot open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenFailure<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The listener's port.
    pub port: u16,
    /// The node's error.
    pub cause: &'a str,
}

impl fmt::Display for ListenFailure<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "node {} cannot listen on port {}: {:.256}",
            self.node, self.port, self.cause
        )
    }
}

impl<'a> ListenFailure<'a> {
    /// Finds the failure that a message tells of.
    pub fn find(message: &'a str) -> Option<Self> {
        let (start, rest) = message.split_once(" cannot listen on port ")?;
        let (port, cause) = rest.split_once(": ")?;
        Some(Self {
            node: last_word(start),
            port: port.parse().ok()?,
            cause,
        })
    }
}

/// The message of a CronJob's `UnexpectedJob` event, with the name of the Job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnexpectedJob<'a>(pub &'a str);

impl fmt::Display for UnexpectedJob<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "Saw a job that the controller did not create or forgot: {}",
            self.0
        )
    }
}

impl<'a> UnexpectedJob<'a> {
    /// Finds the Job that a message tells of.
    pub fn find(message: &'a str) -> Option<Self> {
        Some(Self(first_word(message.split_once(&Self("").to_string())?.1)))
    }
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

fn first_word(text: &str) -> &str {
    text.split([' ', ',', ';']).next().unwrap_or(text)
}

fn last_word(text: &str) -> &str {
    text.rsplit(' ').next().unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::{StartFailure::*, *};

    /// Returns a sentence alone, and within the texts that recorders and callers put around it.
    fn messages(sentence: impl fmt::Display) -> [String; 3] {
        [
            sentence.to_string(),
            format!("(combined from similar events): {sentence}"),
            format!("MountVolume.SetUp failed for volume \"a\" : {sentence}"),
        ]
    }

    #[test]
    fn every_sentence_is_read_as_it_was_written() {
        for name in ["a", "a.b-c_d"] {
            for failure in [
                RootImage,
                NonNumericUser(name),
                RunAsRoot,
                NoSubordinateIds,
                UnknownUser(name),
                UnknownGroup(name),
                DefaultProfileNotLoaded,
                NoCommand,
                ImageNeedsCredentials,
                UserNamespaceNeedsRoot,
                NotFound { kind: "secret", name },
                MissingVariableKey {
                    key: name,
                    kind: "Secret",
                    namespace: "n",
                    name,
                },
                MissingVolumeKey {
                    kind: "config",
                    key: name,
                },
            ] {
                for message in messages(failure) {
                    assert_eq!(StartFailure::find(&message), Some(failure));
                    assert_eq!(StartFailure::find(&format!("{message}; do this")), Some(failure));
                }
            }
            let back_off = PullBackOff {
                image: name,
                cause: "a: b",
            };
            let probe = FailedProbe {
                kind: "Readiness",
                result: "failed: Liveness probe x",
            };
            let listener = ListenFailure {
                node: name,
                port: 80,
                cause: "a: b",
            };
            for index in 0..3 {
                assert_eq!(PullBackOff::find(&messages(back_off)[index]), Some(back_off));
                assert_eq!(FailedProbe::find(&messages(probe)[index]), Some(probe));
                assert_eq!(ListenFailure::find(&messages(listener)[index]), Some(listener));
                assert_eq!(
                    UnexpectedJob::find(&messages(UnexpectedJob(name))[index]),
                    Some(UnexpectedJob(name))
                );
            }
        }
    }

    #[test]
    fn a_part_of_a_sentence_is_no_failure() {
        for message in [
            "",
            "unable to find user a: timed out",
            "not found",
            "couldn't find key",
        ] {
            assert_eq!(StartFailure::find(message), None);
        }
    }
}
