//! The text of the systemd units.
//!
//! Installed servers and agents run under systemd and not under the monitor, because systemd adds start at
//! boot and ordering at shutdown. A unit holds the typed and the remembered flags, so that it shows every
//! protection that it starts with. At shutdown the unit of the pods stops first, while the agent and the
//! local server still run.

use std::{
    ffi::{OsStr, OsString},
    fmt::Write as _,
    path::{Path, PathBuf},
};

pub const SERVER: &str = "skiff-server.service";
pub const AGENT: &str = "skiff-agent.service";
/// Stopping it terminates the pods. The agent's own unit cannot do that: pods outlive its restarts.
pub const PODS: &str = "skiff-pods.service";
/// How long pods have to terminate when the host shuts down.
pub const PODS_STOP_SECONDS: u32 = 100;
/// In the order in which they start.
pub const ALL: [&str; 3] = [SERVER, AGENT, PODS];

/// The first line of every unit that `skiff install` may replace or remove.
pub const HEADER: &str =
    "# Written by `skiff install`, which replaces this file. Add settings with `systemctl edit`.";

/// Lifts systemd's limit of 90 s on a start. A server is ready only once it has a quorum, which may take
/// until other machines have booted. An agent that is slow on a busy machine would be just as slow after a
/// restart. `skiff install` has its own `--timeout`.
const START_TIMEOUT: &str = "TimeoutStartSec=infinity\n";

/// The settings that all units of a machine share.
pub struct UnitSettings {
    pub is_user: bool,
    pub program: PathBuf,
    /// The global flags.
    pub flags: Vec<OsString>,
    /// Variables for the services, such as `HTTPS_PROXY`. The file need not exist.
    pub environment_file: Option<PathBuf>,
    /// A hash of the configuration file: a unit changes with it, and is restarted.
    pub config_hash: String,
}

impl UnitSettings {
    pub fn server(&self, flags: &[OsString]) -> String {
        self.daemon("skiff control plane", "", &self.command("server", flags), "")
    }

    pub fn agent(&self, flags: &[OsString]) -> String {
        let order = format!("After={SERVER}\nWants={PODS}\n");
        let service = "# Pods, and the ports that the agent listens on, outlive its restarts.\nKillMode=process\nFileDescriptorStoreMax=512\n\
                       Delegate=yes\nTasksMax=infinity\nOOMPolicy=continue\n";
        self.daemon("skiff node agent", &order, &self.command("agent", flags), service)
    }

    pub fn pods(&self) -> String {
        // Less than the 120 s that user@.service has to stop.
        format!(
            "{HEADER}\n[Unit]\nDescription=skiff pods (graceful node shutdown)\nAfter={AGENT}\n\n[Service]\nType=oneshot\n\
             RemainAfterExit=yes\nExecStop={}\nTimeoutStopSec={PODS_STOP_SECONDS}\n",
            self.command("stop-pods", &[])
        )
    }

    fn daemon(&self, description: &str, order: &str, command: &str, service: &str) -> String {
        // A user's service manager knows neither of the system's targets.
        let (network, target) = if self.is_user {
            ("", "default.target")
        } else {
            (
                "Wants=network-online.target\nAfter=network-online.target\n",
                "multi-user.target",
            )
        };
        let environment = self.environment_file.as_deref().and_then(Path::to_str);
        let environment = environment.filter(|path| !path.contains(char::is_control));
        let environment = environment.map(|path| format!("EnvironmentFile=-{}\n", path.replace('%', "%%")));
        format!(
            "{HEADER}\n# Configuration file: {}\n[Unit]\nDescription={description}\nDocumentation=man:skiff(1)\n{network}{order}\
             StartLimitIntervalSec=0\n\n[Service]\nType=notify\nExecStart={command}\n{}SyslogIdentifier=%N\n{service}{START_TIMEOUT}\
             Restart=always\nRestartSec=3\n\n[Install]\nWantedBy={target}\n",
            self.config_hash,
            environment.unwrap_or_default(),
        )
    }

    fn command(&self, name: &str, flags: &[OsString]) -> String {
        let global = self.flags.iter().map(OsString::as_os_str);
        let words = [self.program.as_os_str()]
            .into_iter()
            .chain(global)
            .chain([name.as_ref()]);
        let words: Vec<_> = words
            .chain(flags.iter().map(OsString::as_os_str))
            .map(quote)
            .collect();
        // The colon turns off the substitution of environment variables.
        format!(":{}", words.join(" "))
    }
}

/// Returns `--name=value`.
pub fn flag(name: &str, value: impl AsRef<OsStr>) -> OsString {
    let mut word = OsString::from(format!("--{name}="));
    word.push(value);
    word
}

/// Escapes one word of a command line. Source: systemd.syntax(7), "Quoting"; systemd.unit(5), "Specifiers".
pub fn quote(word: &OsStr) -> String {
    let mut quoted = String::new();
    for &byte in word.as_encoded_bytes() {
        match byte {
            b'%' => quoted.push_str("%%"),
            _ if byte.is_ascii_alphanumeric() || b"-_=/.,:@+".contains(&byte) => quoted.push(byte.into()),
            _ => {
                let _ = write!(quoted, "\\x{byte:02x}");
            }
        }
    }
    quoted
}

/// Returns the words of the command that a unit starts: the inverse of [`quote`]. Bytes that are not UTF-8
/// are replaced.
pub fn started_words(unit: &str) -> Option<Vec<String>> {
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart="))?;
    let unquote = |word: &str| {
        let word = word.replace("%%", "%");
        let mut pieces = word.split("\\x");
        let mut bytes = pieces.next()?.as_bytes().to_vec();
        for piece in pieces {
            let (digits, rest) = piece.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend(rest.as_bytes());
        }
        Some(String::from_utf8_lossy(&bytes).into_owned())
    };
    command
        .trim_start_matches(':')
        .split_whitespace()
        .map(unquote)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_cannot_add_a_word_a_line_or_a_specifier() {
        let common = UnitSettings {
            is_user: true,
            program: "/opt/my tools/skiff".into(),
            flags: vec![flag("data-dir", "/d")],
            environment_file: Some("/a\nExecStartPre=/x".into()),
            config_hash: "none".into(),
        };
        let text = common.agent(&[flag("node-label", "a=%h $HOME\"\nExecStartPre=/x")]);
        let line = r"ExecStart=:/opt/my\x20tools/skiff --data-dir=/d agent --node-label=a=%%h\x20\x24HOME\x22\x0aExecStartPre=/x";
        let commands: Vec<_> = text.lines().filter(|line| line.starts_with("Exec")).collect();
        assert_eq!(commands, [line]);
        let words = [
            "/opt/my tools/skiff",
            "--data-dir=/d",
            "agent",
            "--node-label=a=%h $HOME\"\nExecStartPre=/x",
        ];
        assert_eq!(started_words(&text).unwrap(), words);
    }

    #[test]
    fn systemd_does_not_end_a_slow_start_of_either_service() {
        for is_user in [true, false] {
            let common = UnitSettings {
                is_user,
                program: "/usr/bin/skiff".into(),
                flags: Vec::new(),
                environment_file: None,
                config_hash: "none".into(),
            };
            for text in [common.server(&[]), common.agent(&[])] {
                let mut section = text.lines().skip_while(|line| *line != "[Service]");
                assert!(section.any(|line| line == "TimeoutStartSec=infinity"), "{text}");
            }
        }
    }
}
