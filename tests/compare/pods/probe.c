// Reports what a process sees in its container, as lines of a key, a tab and a value. The node's directory for results is at /out.
//
//   probe main|side ARGUMENT...   reports and waits; only main reports on the files and the kernel
//   probe hook|check|exec         reports on the process
//   probe serve NAME SECONDS      logs signals, and exits so long after the first one, or when /out/NAME.finish appears
//   probe parent NAME SECONDS     the same, with a child that does so too
//   probe step NAME SECONDS CODE  logs its start and its end
//   probe absent PATH             fails if the path exists
//
// The probe also runs privileged, so it opens no device, and changes nothing but its own process and the container's files.
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <net/if.h>
#include <netinet/in.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <termios.h>
#include <time.h>
#include <unistd.h>

#define EACH(name, ...) for (const char *const *name = (const char *const[]){__VA_ARGS__, NULL}; *name; name++)
// Reports whether a call succeeds. It runs in a child, so that it does not change the probe.
#define TRY(name, call) do { if (fork() == 0) { say("try", name, "%s", outcome(call)); _exit(0); } wait(NULL); } while (0)

static int report;

// Formats a string. The probe is short-lived, and frees nothing.
__attribute__((format(printf, 1, 2))) static char *text(const char *format, ...) {
    char *result;
    va_list arguments;
    va_start(arguments, format);
    if (vasprintf(&result, format, arguments) < 0) abort();
    va_end(arguments);
    return result;
}

// Writes one observation. A newline in the value becomes a record separator.
static void write_line(const char *group, const char *name, char *value) {
    for (char *at = value; (at = strchr(at, '\n'));) *at = '\x1e';
    dprintf(report, "%s %s\t%s\n", group, name, value);
}
#define say(group, name, ...) write_line(group, name, text(__VA_ARGS__))

static const char *outcome(long result) { return result < 0 ? strerrorname_np(errno) : "ok"; }

static const char *content(const char *path) {
    static char buffer[1 << 16];
    int file = open(path, O_RDONLY);
    if (file < 0) return outcome(file);
    size_t length = 0;
    ssize_t count;
    while ((count = read(file, buffer + length, sizeof buffer - 1 - length)) > 0) length += count;
    buffer[length] = 0;
    const char *result = count < 0 ? outcome(count) : buffer;
    close(file);
    return result;
}

static const char *link_target(const char *path) {
    char target[4096] = "";
    return readlink(path, target, sizeof target - 1) < 0 ? outcome(-1) : text("%s", target);
}

static char *describe(const struct stat *status) {
    char *device = S_ISCHR(status->st_mode) || S_ISBLK(status->st_mode) ? text(" %u,%u", major(status->st_rdev), minor(status->st_rdev)) : "";
    return text("%c%04o %u:%u%s", "?pc?d?b?-?l?s???"[status->st_mode >> 12], status->st_mode & 07777, status->st_uid, status->st_gid, device);
}

static void report_streams(void) {
    for (int number = 0; number < 256; number++) {
        struct stat status;
        if (number == report || fstat(number, &status) < 0) continue;
        const char *kind = isatty(number) ? "terminal" : S_ISFIFO(status.st_mode) ? "pipe" : S_ISCHR(status.st_mode) ? "device" : "other";
        say("descriptor", text("%d", number), "%s%s", kind, fcntl(number, F_GETFL) & O_NONBLOCK ? " nonblocking" : "");
    }
    TRY("reopen stdin", open("/dev/stdin", O_RDONLY | O_NONBLOCK | O_NOCTTY));
    TRY("reopen stdout", open("/dev/stdout", O_WRONLY | O_NOCTTY));
    TRY("reopen stderr", open("/dev/stderr", O_WRONLY | O_NOCTTY));
    struct pollfd input = {.fd = 0, .events = POLLIN};
    say("process", "stdin", "%s", poll(&input, 1, 200) ? "ended" : "open");
    struct termios modes;
    struct winsize size;
    if (tcgetattr(1, &modes) == 0 && ioctl(1, TIOCGWINSZ, &size) == 0) {
        say("terminal", "modes", "input %o output %o local %o", modes.c_iflag, modes.c_oflag, modes.c_lflag);
        say("terminal", "size", "%ux%u", size.ws_col, size.ws_row);
        say("terminal", "foreground", "%d", tcgetpgrp(1) == getpgrp());
    }
}

static void report_process(char **arguments) {
    for (int index = 0; arguments[index]; index++) say("argument", text("%d", index), "%s", arguments[index]);
    for (char **variable = environ; *variable; variable++) {
        int length = strcspn(*variable, "=");
        say("env", text("%.*s", length, *variable), "%s", *variable + length);
    }
    EACH(name, "status", "limits", "oom_score_adj", "uid_map", "gid_map", "setgroups", "cgroup", "loginuid", "coredump_filter")
        say("self", *name, "%s", content(text("/proc/self/%s", *name)));
    EACH(name, "cgroup", "ipc", "mnt", "net", "pid", "time", "user", "uts")
        say("namespace", *name, "%s", link_target(text("/proc/self/ns/%s", *name)));
    say("process", "directory", "%s", link_target("/proc/self/cwd"));
    say("process", "is first", "%d", getpid() == 1);
    say("process", "sees parent", "%d", getppid() != 0);
    say("process", "leads", "session %d group %d", getsid(0) == getpid(), getpgrp() == getpid());
    say("process", "scheduling", "policy %d nice %d", sched_getscheduler(0), getpriority(PRIO_PROCESS, 0));
    say("process", "personality", "%x", personality(0xffffffff));
    say("process", "securebits", "%x", prctl(PR_GET_SECUREBITS));
    say("process", "dumpable", "%d", prctl(PR_GET_DUMPABLE));
    say("process", "timer slack", "%d", prctl(PR_GET_TIMERSLACK));
    int death_signal = 0;
    prctl(PR_GET_PDEATHSIG, &death_signal);
    say("process", "death signal", "%d", death_signal);
    report_streams();
}

static int is_below(const char *path, const char *directory) { return strncmp(path, directory, strlen(directory)) == 0; }

static int visit_file(const char *path, const struct stat *status, int kind, struct FTW *place) {
    if (kind == FTW_NS) return FTW_CONTINUE;
    if (S_ISLNK(status->st_mode)) say("file", path, "link to %s", link_target(path));
    else say("file", path, "%s", describe(status));
    if (S_ISREG(status->st_mode) && place->level > 1) say("content", path, "%s", content(path));
    if (S_ISREG(status->st_mode) || S_ISDIR(status->st_mode)) say("writable", path, "%s", outcome(access(path, W_OK)));
    EACH(skipped, "/proc", "/sys", "/out") if (strcmp(path, *skipped) == 0) return FTW_SKIP_SUBTREE;
    return FTW_CONTINUE;
}

static int visit_sysctl(const char *path, const struct stat *status, int kind, struct FTW *place) {
    (void)place;
    if (kind == FTW_F && status->st_mode & S_IROTH) say("sysctl", path + strlen("/proc/sys/"), "%s", content(path));
    // The settings of the other protocols are not per namespace, or come and go with modules.
    int is_wanted = !is_below(path, "/proc/sys/net/") || is_below(path, "/proc/sys/net/ipv") || is_below(path, "/proc/sys/net/core") ||
                    is_below(path, "/proc/sys/net/unix");
    return is_wanted ? FTW_CONTINUE : FTW_SKIP_SUBTREE;
}

static void report_kernel(void) {
    say("self", "mountinfo", "%s", content("/proc/self/mountinfo"));
    say("process", "first", "%s", content("/proc/1/comm"));
    struct utsname names;
    uname(&names);
    say("uts", "names", "%s %s", names.nodename, names.domainname);
    EACH(path, "/proc/sys/net", "/proc/sys/fs/mqueue", "/proc/sys/user") nftw(*path, visit_sysctl, 16, FTW_PHYS | FTW_ACTIONRETVAL);
    EACH(name, "shmmax", "shmall", "shmmni", "shm_rmid_forced", "msgmax", "msgmnb", "msgmni", "sem", "pid_max")
        say("sysctl", text("kernel/%s", *name), "%s", content(text("/proc/sys/kernel/%s", *name)));
    EACH(name, "cpu/cpu.shares", "cpu/cpu.cfs_quota_us", "cpu/cpu.cfs_period_us", "cpuset/cpuset.cpus", "pids/pids.max", "devices/devices.list",
         "memory/memory.limit_in_bytes", "memory/memory.memsw.limit_in_bytes", "memory/memory.swappiness")
        say("cgroup", *name, "%s", content(text("/sys/fs/cgroup/%s", *name)));
    EACH(path, "/proc/sys/net/core/somaxconn", "/proc/sys/kernel/shmmax", "/proc/sys/vm/max_map_count", "/sys/fs/cgroup/memory", "/sys/kernel")
        say("writable", *path, "%s", outcome(access(*path, W_OK)));
    EACH(name, "mtu", "flags", "tx_queue_len", "type") say("link", text("eth0 %s", *name), "%s", content(text("/sys/class/net/eth0/%s", *name)));
    for (struct if_nameindex *link = if_nameindex(); link && link->if_name; link++) say("link", link->if_name, "present");
}

static int listen_on(int port) {
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    // Pods on the node's network try the same port at the same time.
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    return bind(listener, (struct sockaddr *)&address, sizeof address);
}

static void report_calls(void) {
    TRY("bind port 81", listen_on(81));
    TRY("ping socket", socket(AF_INET, SOCK_DGRAM, IPPROTO_ICMP));
    TRY("raw socket", socket(AF_INET, SOCK_RAW, IPPROTO_ICMP));
    TRY("new user namespace", unshare(CLONE_NEWUSER));
    TRY("new mount namespace", unshare(CLONE_NEWNS));
    TRY("session keyring", syscall(SYS_keyctl, 0, -3, 0));
    TRY("io_uring", syscall(SYS_io_uring_setup, 1, (char[120]){0}));
    TRY("trace me", syscall(SYS_ptrace, 0, 0, 0, 0));
    TRY("no address randomization", personality(ADDR_NO_RANDOMIZE));
    TRY("raise priority", setpriority(PRIO_PROCESS, 0, getpriority(PRIO_PROCESS, 0) - 1));
    TRY("chroot", chroot("/"));
    TRY("become user 65534", setuid(65534));
    TRY("become user 100000", setuid(100000));
    TRY("new terminal", posix_openpt(O_RDWR | O_NOCTTY));
    TRY("create a file", creat("/tmp/file", 0644));
    TRY("create a null device", mknod("/tmp/null", S_IFCHR | 0666, makedev(1, 3)));
    TRY("user attribute", setxattr("/tmp/file", "user.probe", "1", 1, 0));
    TRY("link a file of the image", link("/lower/file", "/lower/link"));
    TRY("rename a directory of the image", rename("/lower/directory", "/lower/renamed"));
    if (fork() == 0) {
        execl("/setuid", "setuid", "euid", NULL);
        _exit(2);
    }
    int status;
    wait(&status);
    say("try", "setuid program", "%s", (const char *[]){"root", "unchanged", "absent"}[WEXITSTATUS(status)]);
}

static int run_report(char **arguments) {
    const char *role = arguments[1];
    char *partial = text("/out/%s.partial", role);
    if ((report = open(partial, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644)) < 0) return 1;
    report_process(arguments);
    if (strcmp(role, "main") == 0) {
        nftw("/", visit_file, 16, FTW_PHYS | FTW_ACTIONRETVAL);
        report_kernel();
        report_calls();
    }
    if (rename(partial, text("/out/%s", role)) < 0) return 1;
    if (strcmp(role, "main") == 0 || strcmp(role, "side") == 0) pause();
    return 0;
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void log_event(const char *name, const char *event) {
    int events = open("/out/events", O_WRONLY | O_APPEND);
    dprintf(events, "%f %s %s\n", now(), name, event);
    close(events);
}

// Holds a lock until the process ends, which tells the observer the time of a SIGKILL.
static void log_start(const char *name) {
    flock(open(text("/out/%s.lock", name), O_WRONLY | O_CREAT, 0644), LOCK_EX);
    log_event(name, "starts");
}

static int serve(const char *name, double linger_seconds) {
    sigset_t all;
    sigfillset(&all);
    sigdelset(&all, SIGCHLD);
    sigprocmask(SIG_BLOCK, &all, NULL);
    log_start(name);
    char *finish = text("/out/%s.finish", name);
    for (double end = 0; (end == 0 || now() < end) && access(finish, F_OK) < 0;) {
        int number = sigtimedwait(&all, NULL, &(struct timespec){.tv_nsec = 100000000});
        if (number < 0) continue;
        log_event(name, text("gets SIG%s", sigabbrev_np(number)));
        if (end == 0) end = now() + linger_seconds;
    }
    log_event(name, "exits");
    return 0;
}

int main(int count, char **arguments) {
    if (count < 2) return 2;
    const char *command = arguments[1];
    if (strcmp(command, "euid") == 0) return geteuid() != 0;
    if (strcmp(command, "absent") == 0) return access(arguments[2], F_OK) == 0;
    if (strcmp(command, "serve") == 0) return serve(arguments[2], atof(arguments[3]));
    if (strcmp(command, "parent") == 0) return serve(fork() ? arguments[2] : "child", atof(arguments[3]));
    if (strcmp(command, "step") == 0) {
        log_start(arguments[2]);
        sleep(atoi(arguments[3]));
        log_event(arguments[2], "exits");
        return atoi(arguments[4]);
    }
    return run_report(arguments);
}
