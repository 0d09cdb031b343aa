//! The command line arguments, which are runc's.

use std::{ffi::OsString, path::PathBuf};

use super::options::{CommandSpec, EarlyExit, OptionSpec, ParsedArgs};

#[derive(Debug)]
pub(super) struct Args {
    pub root: Option<PathBuf>,
    pub log: Option<PathBuf>,
    pub log_format: String,
    pub debug: bool,
    pub systemd_cgroup: bool,
    pub cgroup_manager: String,
    pub command: Command,
}

#[derive(Debug)]
pub(super) enum Command {
    Spec(Spec),
    Create(Create),
    Start {
        id: String,
    },
    Run(Run),
    State {
        id: String,
    },
    Pause {
        id: String,
    },
    Resume {
        id: String,
    },
    Update(Update),
    Events(Events),
    /// Checkpoint and restore, which are not implemented.
    Unsupported,
    Kill(Kill),
    Delete(Delete),
    Exec(Exec),
    List(List),
    Ps {
        id: String,
        format: String,
        rest: Vec<String>,
    },
    Features,
}

#[derive(Debug)]
pub(super) struct Spec {
    pub bundle: PathBuf,
    pub rootless: bool,
}

#[derive(Debug)]
pub(super) struct Create {
    pub bundle: PathBuf,
    pub config: PathBuf,
    pub console_socket: Option<PathBuf>,
    pub pid_file: Option<PathBuf>,
    pub pidfd_socket: Option<PathBuf>,
    pub no_pivot: bool,
    pub no_new_keyring: bool,
    pub preserve_fds: u32,
    pub id: String,
}

#[derive(Debug)]
pub(super) struct Run {
    pub detach: bool,
    pub keep: bool,
    pub create: Create,
}

#[derive(Debug)]
pub(super) struct Kill {
    pub all: bool,
    pub id: String,
    pub signal: String,
}

#[derive(Debug)]
pub(super) struct Delete {
    pub force: bool,
    pub regex: bool,
    pub id: String,
}

#[derive(Debug)]
pub(super) struct Exec {
    pub detach: bool,
    pub tty: bool,
    pub user: Option<String>,
    pub additional_gids: Vec<u32>,
    pub cwd: Option<PathBuf>,
    pub env: Vec<String>,
    pub process: Option<PathBuf>,
    pub pid_file: Option<PathBuf>,
    pub pidfd_socket: Option<PathBuf>,
    pub console_socket: Option<PathBuf>,
    pub cap: Vec<String>,
    pub no_new_privs: bool,
    pub apparmor: Option<String>,
    pub process_label: Option<String>,
    pub preserve_fds: u32,
    pub ignore_paused: bool,
    pub cgroup: Vec<String>,
    pub id: String,
    pub command: Vec<String>,
}

#[derive(Debug)]
pub(super) struct List {
    pub quiet: bool,
    pub format: String,
}

#[derive(Debug)]
pub(super) struct Events {
    pub interval: String,
    pub stats: bool,
    pub id: String,
}

/// The options of `update`. Byte counts may end in k, m, g or t; -1 is no limit.
#[derive(Debug, Default)]
pub(super) struct Update {
    pub resources: Option<PathBuf>,
    pub blkio_weight: Option<u16>,
    /// The CPU options, as the object `cpu` of the OCI resources.
    pub cpu: serde_json::Value,
    pub memory: Option<String>,
    pub memory_reservation: Option<String>,
    pub memory_swap: Option<String>,
    pub pids_limit: Option<i64>,
    pub l3_cache_schema: Option<String>,
    pub mem_bw_schema: Option<String>,
    pub id: String,
}

impl Create {
    fn from_args(given: &ParsedArgs) -> Result<Self, EarlyExit> {
        Ok(Create {
            bundle: given.path("bundle").unwrap_or_else(|| ".".into()),
            config: given.path("config").unwrap_or_else(|| "config.json".into()),
            console_socket: given.path("console-socket"),
            pid_file: given.path("pid-file"),
            pidfd_socket: given.path("pidfd-socket"),
            no_pivot: given.has("no-pivot"),
            no_new_keyring: given.has("no-new-keyring"),
            preserve_fds: given.number("preserve-fds")?.unwrap_or(0),
            id: given.operand(0)?,
        })
    }
}

impl Exec {
    fn from_args(given: &ParsedArgs) -> Result<Self, EarlyExit> {
        Ok(Exec {
            detach: given.has("detach"),
            tty: given.has("tty"),
            user: given.text("user")?,
            additional_gids: given.numbers("additional-gids")?,
            cwd: given.path("cwd"),
            env: given.all("env")?,
            process: given.path("process"),
            pid_file: given.path("pid-file"),
            pidfd_socket: given.path("pidfd-socket"),
            console_socket: given.path("console-socket"),
            cap: given.all("cap")?,
            no_new_privs: given.has("no-new-privs"),
            apparmor: given.text("apparmor")?,
            process_label: given.text("process-label")?,
            preserve_fds: given.number("preserve-fds")?.unwrap_or(0),
            ignore_paused: given.has("ignore-paused"),
            cgroup: given.all("cgroup")?,
            id: given.operand(0)?,
            command: match given.operands_from(1)? {
                // `--` between the id and the command ends the options.
                mut words if words.first().is_some_and(|word| word == "--") => words.split_off(1),
                words => words,
            },
        })
    }
}

impl Update {
    fn from_args(given: &ParsedArgs) -> Result<Self, EarlyExit> {
        let cpu = serde_json::json!({
            "period": given.number::<u64>("cpu-period")?,
            "quota": given.number::<i64>("cpu-quota")?,
            "burst": given.number::<u64>("cpu-burst")?,
            "shares": given.number::<u64>("cpu-share")?.or(given.number("cpu-shares")?),
            "realtimePeriod": given.number::<u64>("cpu-rt-period")?,
            "realtimeRuntime": given.number::<i64>("cpu-rt-runtime")?,
            "idle": given.number::<i64>("cpu-idle")?,
            "cpus": given.text("cpuset-cpus")?,
            "mems": given.text("cpuset-mems")?,
        });
        Ok(Update {
            resources: given.path("resources"),
            blkio_weight: given.number("blkio-weight")?,
            cpu,
            memory: given.text("memory")?,
            memory_reservation: given.text("memory-reservation")?,
            memory_swap: given.text("memory-swap")?,
            pids_limit: given.number("pids-limit")?,
            l3_cache_schema: given.text("l3-cache-schema")?,
            mem_bw_schema: given.text("mem-bw-schema")?,
            id: given.operand(0)?,
        })
    }
}

const MAIN: CommandSpec = CommandSpec {
    name: "",
    operands: "COMMAND [ARGUMENTS]",
    about: "Open Container Initiative runtime: runs containers from bundles, as runc does.",
    options: &[
        (
            "root",
            "",
            "PATH",
            "Directory for container state [default: /run/skiff/oci, or $XDG_RUNTIME_DIR/skiff/oci].",
        ),
        ("log", "", "PATH", "Log file, in addition to stderr."),
        (
            "log-format",
            "",
            "FORMAT",
            "Format of the log file: text or json.",
        ),
        (
            "debug",
            "",
            "",
            "Enable debug logging, including deviations from the configuration.",
        ),
        (
            "rootless",
            "",
            "WORD",
            "Accepted and ignored: rootless mode is detected.",
        ),
        (
            "criu",
            "",
            "PATH",
            "Accepted and ignored: checkpoints are not supported.",
        ),
        (
            "systemd-cgroup",
            "",
            "",
            "Use the systemd cgroup driver: `cgroupsPath` is then `slice:prefix:name`.",
        ),
        (
            "cgroup-manager",
            "",
            "WORD",
            "Cgroup driver, as with crun: cgroupfs, systemd or disabled.",
        ),
        ("version", "v", "", "Print the version."),
    ],
    count: (0, usize::MAX),
    in_order: true,
};

const PID_FILE: OptionSpec = ("pid-file", "", "PATH", "File to write the process id to.");
const PIDFD_SOCKET: OptionSpec = (
    "pidfd-socket",
    "",
    "PATH",
    "Unix socket that receives a pidfd of the process.",
);
const CONSOLE_SOCKET: OptionSpec = (
    "console-socket",
    "",
    "PATH",
    "Unix socket that receives the master end of the pseudoterminal.",
);
const BUNDLE: OptionSpec = ("bundle", "b", "PATH", "Directory with config.json [default: .].");
const CONFIG: OptionSpec = (
    "config",
    "f",
    "PATH",
    "Configuration, relative to the bundle (as with crun) [default: config.json].",
);
const NO_PIVOT: OptionSpec = (
    "no-pivot",
    "",
    "",
    "Move the root file system to / instead of pivoting (on an initramfs).",
);
const NO_NEW_KEYRING: OptionSpec = ("no-new-keyring", "", "", "Keep the caller's session keyring.");
const NO_SUBREAPER: OptionSpec = (
    "no-subreaper",
    "",
    "",
    "Accepted and ignored: the runtime is never a subreaper.",
);
const PRESERVE_FDS: OptionSpec = (
    "preserve-fds",
    "",
    "NUMBER",
    "Number of additional file descriptors, starting at 3, to pass to the process.",
);
const FORMAT: OptionSpec = ("format", "f", "FORMAT", "table or json.");

/// Describes a command: its operands, its options and the allowed number of operands.
const fn form(
    name: &'static str,
    operands: &'static str,
    about: &'static str,
    options: &'static [OptionSpec],
    count: (usize, usize),
) -> CommandSpec {
    CommandSpec {
        name,
        operands,
        about,
        options,
        count,
        in_order: false,
    }
}

/// As [`form`], with operands that may look like options.
const fn in_order(form: CommandSpec) -> CommandSpec {
    CommandSpec {
        in_order: true,
        ..form
    }
}

/// runc commands that are rejected, whatever their options.
const REFUSED: &[CommandSpec] = &[
    form(
        "checkpoint",
        "ID",
        "Checkpoint a container (not supported).",
        &[],
        (0, 0),
    ),
    form(
        "restore",
        "ID",
        "Restore a container from a checkpoint (not supported).",
        &[],
        (0, 0),
    ),
];

/// All commands, in the order of the help.
const FORMS: &[CommandSpec] = &[
    form(
        "spec",
        "",
        "Write a config.json to start from.",
        &[
            ("bundle", "b", "PATH", "Directory to write to [default: .]."),
            (
                "rootless",
                "",
                "",
                "Generate a configuration for a rootless container.",
            ),
        ],
        (0, 0),
    ),
    form(
        "create",
        "ID",
        "Create a container, whose process waits for `start`.",
        &[
            BUNDLE,
            CONFIG,
            CONSOLE_SOCKET,
            PID_FILE,
            PIDFD_SOCKET,
            NO_PIVOT,
            NO_NEW_KEYRING,
            PRESERVE_FDS,
        ],
        (1, 1),
    ),
    form("start", "ID", "Start a created container.", &[], (1, 1)),
    form(
        "run",
        "ID",
        "Create a container, start it, and unless detached wait for it and remove it.",
        &[
            BUNDLE,
            CONFIG,
            ("detach", "d", "", "Detach from the container's process."),
            ("keep", "", "", "Do not delete the container after it exits."),
            NO_SUBREAPER,
            CONSOLE_SOCKET,
            PID_FILE,
            PIDFD_SOCKET,
            NO_PIVOT,
            NO_NEW_KEYRING,
            PRESERVE_FDS,
        ],
        (1, 1),
    ),
    form(
        "state",
        "ID",
        "Print the state of a container as JSON.",
        &[],
        (1, 1),
    ),
    form(
        "pause",
        "ID",
        "Suspend all processes of a container.",
        &[],
        (1, 1),
    ),
    form(
        "resume",
        "ID",
        "Resume the processes of a paused container.",
        &[],
        (1, 1),
    ),
    form(
        "update",
        "ID",
        "Change the limits of a container. Numbers of bytes may end in k, m, g or t; -1 is no limit.",
        &[
            (
                "resources",
                "r",
                "PATH",
                "File with the resources as JSON, `-` for stdin; the other flags are then ignored.",
            ),
            ("blkio-weight", "", "NUMBER", "I/O weight relative to others."),
            ("cpu-period", "", "NUMBER", "CPU CFS period, in microseconds."),
            (
                "cpu-quota",
                "",
                "NUMBER",
                "CPU CFS quota per period, in microseconds.",
            ),
            ("cpu-burst", "", "NUMBER", "CPU CFS burst limit, in microseconds."),
            ("cpu-share", "", "NUMBER", "CPU shares (relative weight)."),
            ("cpu-shares", "", "NUMBER", "Alias of --cpu-share."),
            (
                "cpu-rt-period",
                "",
                "NUMBER",
                "CPU real-time period, in microseconds.",
            ),
            (
                "cpu-rt-runtime",
                "",
                "NUMBER",
                "CPU real-time runtime per period, in microseconds.",
            ),
            (
                "cpu-idle",
                "",
                "NUMBER",
                "1 schedules the container with SCHED_IDLE.",
            ),
            ("cpuset-cpus", "", "LIST", "CPUs to use, as in `0-2,5`."),
            ("cpuset-mems", "", "LIST", "Memory nodes."),
            ("memory", "", "BYTES", "Memory limit, in bytes."),
            (
                "memory-reservation",
                "",
                "BYTES",
                "Memory reservation (soft limit), in bytes.",
            ),
            ("memory-swap", "", "BYTES", "Limit of memory plus swap, in bytes."),
            (
                "kernel-memory",
                "",
                "BYTES",
                "Accepted and ignored, as the kernel does.",
            ),
            (
                "kernel-memory-tcp",
                "",
                "BYTES",
                "Accepted and ignored, as the kernel does.",
            ),
            (
                "pids-limit",
                "",
                "NUMBER",
                "Maximum number of processes and threads.",
            ),
            (
                "l3-cache-schema",
                "",
                "WORD",
                "Refused: Intel RDT is not supported.",
            ),
            (
                "mem-bw-schema",
                "",
                "WORD",
                "Refused: Intel RDT is not supported.",
            ),
        ],
        (1, 1),
    ),
    form(
        "events",
        "ID",
        "Print a container's resource usage at intervals, and its OOM events.",
        &[
            (
                "interval",
                "",
                "TIME",
                "Interval between statistics [default: 5s].",
            ),
            ("stats", "", "", "Print the statistics once and exit."),
        ],
        (1, 1),
    ),
    form(
        "kill",
        "ID [SIGNAL]",
        "Send a signal, by name or number, to a container's init process [default: SIGTERM].",
        &[(
            "all",
            "a",
            "",
            "Send the signal to all processes of the container.",
        )],
        (1, 2),
    ),
    form(
        "delete",
        "ID",
        "Remove a stopped container.",
        &[
            (
                "force",
                "f",
                "",
                "Kill the container if it is running; succeed if it does not exist.",
            ),
            (
                "regex",
                "",
                "",
                "Remove every container whose id matches this extended regular expression (as with crun).",
            ),
        ],
        (1, 1),
    ),
    in_order(form(
        "exec",
        "ID [COMMAND [ARGUMENTS]]",
        "Run a process in a running container.",
        &[
            ("detach", "d", "", "Detach from the container's process."),
            ("tty", "t", "", "Allocate a pseudoterminal."),
            ("user", "u", "UID[:GID]", "User and group."),
            ("additional-gids", "g", "GID", "Additional group."),
            ("cwd", "", "PATH", "Working directory."),
            ("env", "e", "NAME=VALUE", "Environment variable."),
            (
                "process",
                "p",
                "PATH",
                "File with an OCI process instead of arguments.",
            ),
            PID_FILE,
            PIDFD_SOCKET,
            CONSOLE_SOCKET,
            ("cap", "c", "NAME", "Add a capability."),
            ("no-new-privs", "", "", "The process may not gain privileges."),
            ("apparmor", "", "PROFILE", "AppArmor profile."),
            ("process-label", "", "LABEL", "SELinux label."),
            PRESERVE_FDS,
            (
                "ignore-paused",
                "",
                "",
                "Allow exec in a paused container; the process starts when it is resumed.",
            ),
            (
                "cgroup",
                "",
                "PATH",
                "Cgroup below the container's to run in, on cgroup v1 `controller[,controller...]:path` too.",
            ),
        ],
        (1, usize::MAX),
    )),
    form(
        "list",
        "",
        "List containers.",
        &[("quiet", "q", "", "Print only container IDs."), FORMAT],
        (0, 0),
    ),
    in_order(form(
        "ps",
        "ID [ARGUMENTS OF PS]",
        "List the processes of a container: as ps prints them (-ef), or their ids as json.",
        &[FORMAT],
        (1, usize::MAX),
    )),
    form(
        "features",
        "",
        "Print the supported features as JSON.",
        &[],
        (0, 0),
    ),
];

impl Args {
    /// Parses the arguments of `program`.
    pub fn read(program: &str, words: &[OsString]) -> Result<Self, EarlyExit> {
        let given = MAIN.read(program, words).map_err(|stop| match stop {
            EarlyExit::Help(text) => EarlyExit::Help(text + &commands()),
            wrong => wrong,
        })?;
        if given.has("version") {
            return Err(EarlyExit::Version);
        }
        if given.operands.is_empty() {
            return Err(EarlyExit::Help(MAIN.help(program) + &commands()));
        }
        let name = given.operand(0)?;
        if matches!(name.as_str(), "help" | "h") {
            return Err(match given.operands.get(1) {
                None => EarlyExit::Help(MAIN.help(program) + &commands()),
                Some(topic) => help(program, &topic.to_string_lossy()),
            });
        }
        Ok(Args {
            command: Command::read(program, &name, &given.operands[1..])?,
            root: given.path("root"),
            log: given.path("log"),
            log_format: given.word("log-format", &["text", "json"])?,
            debug: given.has("debug"),
            systemd_cgroup: given.has("systemd-cgroup"),
            cgroup_manager: given.word("cgroup-manager", &["cgroupfs", "systemd", "disabled"])?,
        })
    }

    /// Whether systemd manages the cgroups.
    pub fn by_systemd(&self) -> bool {
        self.systemd_cgroup || self.cgroup_manager == "systemd"
    }
}

/// Returns the output of `help TOPIC`.
fn help(program: &str, topic: &str) -> EarlyExit {
    match REFUSED.iter().chain(FORMS).find(|form| form.name == topic) {
        Some(form) => EarlyExit::Help(form.help(program)),
        None => EarlyExit::Unknown(format!("No help topic for '{topic}'")),
    }
}

fn commands() -> String {
    let lines = FORMS
        .iter()
        .map(|form| format!("\n   {:<10} {}", form.name, form.about));
    "\n\nCOMMANDS:".to_owned() + &lines.collect::<String>()
}

impl Command {
    fn read(program: &str, name: &str, words: &[OsString]) -> Result<Self, EarlyExit> {
        if let Some(refused) = REFUSED.iter().find(|form| form.name == name) {
            let help = words.iter().any(|word| word == "-h" || word == "--help");
            return if help {
                Err(EarlyExit::Help(refused.help(program)))
            } else {
                Ok(Command::Unsupported)
            };
        }
        let form = FORMS
            .iter()
            .find(|form| form.name == name)
            .ok_or_else(|| help(program, name))?;
        let given = form.read(program, words)?;
        let id = || given.operand(0);
        Ok(match name {
            "spec" => Command::Spec(Spec {
                bundle: given.path("bundle").unwrap_or_else(|| ".".into()),
                rootless: given.has("rootless"),
            }),
            "create" => Command::Create(Create::from_args(&given)?),
            "start" => Command::Start { id: id()? },
            "run" => Command::Run(Run {
                detach: given.has("detach"),
                keep: given.has("keep"),
                create: Create::from_args(&given)?,
            }),
            "state" => Command::State { id: id()? },
            "pause" => Command::Pause { id: id()? },
            "resume" => Command::Resume { id: id()? },
            "update" => Command::Update(Update::from_args(&given)?),
            "events" => Command::Events(Events {
                interval: given.text("interval")?.unwrap_or_else(|| "5s".to_owned()),
                stats: given.has("stats"),
                id: id()?,
            }),
            "kill" => Command::Kill(Kill {
                all: given.has("all"),
                id: id()?,
                signal: given
                    .operands_from(1)?
                    .pop()
                    .unwrap_or_else(|| "SIGTERM".to_owned()),
            }),
            "delete" => Command::Delete(Delete {
                force: given.has("force"),
                regex: given.has("regex"),
                id: id()?,
            }),
            "exec" => Command::Exec(Exec::from_args(&given)?),
            "list" => Command::List(List {
                quiet: given.has("quiet"),
                format: given.word("format", &["table", "json"])?,
            }),
            "ps" => Command::Ps {
                id: id()?,
                format: given.word("format", &["table", "json"])?,
                rest: given.operands_from(1)?,
            },
            _ => Command::Features,
        })
    }
}
