//! The findings of [`judge`](crate::judge).

use std::fmt;

use serde::{Deserialize, Serialize};

/// One thing that is wrong. In the texts, commands stand between backticks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The kind of the finding.
    pub reason: Reason,
    /// The part of the cluster that has the fault.
    pub subject: Subject,
    /// Sentences that say what is wrong.
    pub message: String,
    /// Sentences that say what to do.
    pub remedy: String,
}

/// The part of a cluster that a [`Finding`] is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Subject {
    /// The cluster as a whole.
    Cluster,
    /// The member with this ID.
    Member(u64),
    /// The Node with this name.
    Node(String),
    /// The claim `NAMESPACE/NAME`.
    Claim(String),
    /// The Secret `NAMESPACE/NAME` of an automatic certificate.
    Secret(String),
}

impl Subject {
    /// Whether the subject is an object of the API. Such an object, or the Ingress or Gateway of a Secret,
    /// has events and a diagnosis of its own.
    pub fn is_object(&self) -> bool {
        matches!(self, Self::Node(_) | Self::Claim(_) | Self::Secret(_))
    }
}

/// Defines [`Reason`] together with its list, so that the metrics and the test of the rules miss none.
macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The kind of a [`Finding`], the most urgent first. The names appear in metrics and events.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Reason {
            $($(#[$doc])* $name,)*
            /// A reason of a later release.
            #[serde(untagged)]
            Other(String),
        }

        impl Reason {
            /// The reasons of this release.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the name of the reason.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$name => stringify!($name),)*
                    Self::Other(name) => name,
                }
            }
        }
    };
}

reasons! {
    /// The server that was asked has no contact with a quorum.
    QuorumLost,
    /// The leader does not hear from a member.
    MemberDown,
    /// A member cannot write its log.
    StoreUnwritable,
    /// One more failure of a server would end the quorum.
    QuorumAtRisk,
    /// A member lacks many entries of the log.
    MemberBehind,
    /// The disk of a server's store is nearly full.
    DiskNearlyFull,
    /// A node is short of disk space.
    DiskPressure,
    /// The CA, a server's certificate or the client's kubeconfig is near its end.
    CertificateExpiring,
    /// An automatic certificate is near its end, because it has not been renewed.
    AcmeRenewalLate,
    /// A server's latest scheduled backup failed.
    BackupFailed,
    /// A server's scheduled backup is overdue.
    BackupLate,
    /// The scheduled backup of a claim is overdue.
    VolumeBackupLate,
    /// The standby copy of a claim is overdue.
    StandbyStale,
    /// No node can take the standby copy of a claim, or the first copy has failed.
    StandbyMissing,
    /// The servers and nodes run different releases.
    MixedVersions,
    /// A member that is up has not given its report, or the records of automatic certificates are unreadable.
    HealthUnknown,
}

impl Reason {
    /// Whether the control plane has failed in part or as a whole.
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::QuorumLost | Self::MemberDown | Self::StoreUnwritable)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

/// Makes a text that a node, a tenant or another server has chosen fit for a finding or a label. It is
/// shortened, and can neither mark a command nor control a terminal.
pub(crate) fn quoted(text: &str) -> String {
    const MAX_CHARS: usize = 200;
    let is_plain = |c: char| c.is_ascii_graphic() && !"`\"\\".contains(c);
    let kept = text.chars().take(MAX_CHARS);
    kept.map(|c| if is_plain(c) { c } else { ' ' }).collect()
}
