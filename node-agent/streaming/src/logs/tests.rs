use futures::FutureExt;
use tokio::io::AsyncWriteExt;

use super::*;

fn log(lines: std::ops::Range<u32>) -> String {
    lines
        .map(|n| {
            format!(
                "2026-01-02T03:04:{n:02}.5Z {} F line {n}\n",
                if n % 2 == 0 { "stdout" } else { "stderr" }
            )
        })
        .collect()
}

fn options(query: &str) -> Options {
    Options::parse(&Query::parse(query), "2026-01-02T03:05:00Z".parse().unwrap()).unwrap()
}

async fn open(path: &Path, options: &Options, stopped: Option<BoxFuture<'static, ()>>) -> io::Result<Reader> {
    let path = path.to_owned();
    let format = LogFormat::Container;
    Reader::open(
        LogFiles {
            path,
            stopped,
            format,
        },
        options,
    )
    .await
}

#[tokio::test]
async fn the_tail_of_a_process_counts_only_wanted_lines_and_is_followed_through_a_truncation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("server.log");
    std::fs::write(rotated(&path, 1), "mine 1\nmine 2\nother\n").unwrap();
    std::fs::write(&path, "mine 3\nother\nother\n").unwrap();
    let options = options("tailLines=2&follow=true");
    let log = LogFiles {
        path: path.clone(),
        stopped: Some(std::future::pending().boxed()),
        format: LogFormat::Process(Arc::new(|line| line.starts_with(b"mine"))),
    };
    let reader = Reader::open(log, &options).await.unwrap();
    let (sender, mut receiver) = mpsc::channel(16);
    tokio::spawn(async move { reader.send(&options, Output::new(sender, &options)).await });
    assert_eq!(receiver.recv().await.unwrap().unwrap(), "mine 2\nmine 3\n");
    std::fs::write(&path, "mine 4\n").unwrap();
    assert_eq!(receiver.recv().await.unwrap().unwrap(), "mine 4\n");
}

async fn copy(
    path: &Path,
    options: &Options,
    stopped: Option<BoxFuture<'static, ()>>,
    output: &mut Output,
) -> io::Result<()> {
    open(path, options, stopped).await?.copy(options, output).await
}

async fn read(path: &Path, query: &str) -> String {
    let (sender, mut receiver) = mpsc::channel(1024);
    let options = options(query);
    let mut output = Output::new(sender, &options);
    let copied = copy(path, &options, None, &mut output).await;
    assert!(copied.is_ok() || options.limit.is_some());
    drop(output);
    let mut text = Vec::new();
    while let Some(chunk) = receiver.recv().await {
        text.extend_from_slice(&chunk.unwrap());
    }
    String::from_utf8(text).unwrap()
}

#[tokio::test]
async fn tail_since_stream_limit_and_timestamps_do_what_kubectl_says() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    std::fs::write(&path, log(0..10)).unwrap();
    assert_eq!(read(&path, "").await.lines().count(), 10);
    assert_eq!(read(&path, "tailLines=2").await, "line 8\nline 9\n");
    assert_eq!(read(&path, "tailLines=0").await, "");
    assert_eq!(read(&path, "tailLines=100").await.lines().count(), 10);
    assert_eq!(
        read(&path, "sinceTime=2026-01-02T03:04:08Z").await,
        "line 8\nline 9\n"
    );
    assert_eq!(read(&path, "sinceSeconds=51").await, "line 9\n");
    assert_eq!(read(&path, "stream=Stderr&tailLines=4").await, "line 7\nline 9\n");
    assert_eq!(read(&path, "limitBytes=9").await, "line 0\nli");
    assert_eq!(
        read(&path, "tailLines=1&timestamps=true").await,
        "2026-01-02T03:04:09.5Z line 9\n"
    );
    assert_eq!(read(&dir.path().join("absent.log"), "").await, "");
    let parts = "2026-01-02T03:04:05Z stdout P long \n2026-01-02T03:04:06Z stdout F line\n";
    std::fs::write(&path, parts.repeat(2)).unwrap();
    assert_eq!(
        read(&path, "timestamps=true").await,
        "2026-01-02T03:04:05Z long line\n".repeat(2)
    );
}

#[tokio::test]
async fn a_tail_does_not_grow_with_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    std::fs::write(&path, log(0..2)).unwrap();
    let mut files = Files {
        open: VecDeque::new(),
        format: LogFormat::Container,
    };
    files.open_newer(&path).await.unwrap();
    files.keep_last(1).await.unwrap();
    std::fs::write(&path, log(0..3)).unwrap();
    let (sender, mut receiver) = mpsc::channel(1);
    let options = options("tailLines=1");
    files
        .copy(&options, &mut Output::new(sender, &options))
        .await
        .unwrap();
    assert_eq!(receiver.recv().await.unwrap().unwrap(), "line 1\n");
}

#[tokio::test]
async fn rotated_files_are_read_oldest_first() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    std::fs::write(dir.path().join("0.log.2"), log(0..3)).unwrap();
    std::fs::write(dir.path().join("0.log.1"), log(3..6)).unwrap();
    std::fs::write(&path, log(6..8)).unwrap();
    let all: String = (0..8).map(|n| format!("line {n}\n")).collect();
    assert_eq!(read(&path, "").await, all);
    assert_eq!(
        read(&path, "tailLines=4").await,
        "line 4\nline 5\nline 6\nline 7\n"
    );
    assert_eq!(read(&path, "tailLines=2").await, "line 6\nline 7\n");
    assert_eq!(read(&path, "tailLines=5").await.lines().next(), Some("line 3"));
    // A rotation is under way.
    std::fs::rename(dir.path().join("0.log.2"), dir.path().join("0.log.3")).unwrap();
    assert_eq!(read(&path, "").await, all);
}

/// As the supervisor does it, with two old files.
fn rotate(path: &Path) {
    let _ = std::fs::rename(rotated(path, 1), rotated(path, 2));
    std::fs::rename(path, rotated(path, 1)).unwrap();
}

#[tokio::test]
async fn no_line_is_lost_to_rotations_while_a_slow_client_reads() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    let line = |n: u32| format!("2026-01-02T03:04:05Z stdout F {n}{}\n", ".".repeat(CHUNK));
    let append = |n: u32| {
        let file = std::fs::OpenOptions::new().append(true).create(true).open(&path);
        std::io::Write::write_all(&mut file.unwrap(), line(n).as_bytes()).unwrap();
    };
    for n in 0..3 {
        append(n);
        if n < 2 {
            rotate(&path);
        }
    }
    let (sender, mut receiver) = mpsc::channel(1);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let follower = tokio::spawn({
        let path = path.clone();
        async move {
            let options = options("follow=true");
            let stopped = async { drop(stopped.await) }.boxed();
            copy(&path, &options, Some(stopped), &mut Output::new(sender, &options)).await
        }
    });
    // One line is taken, another one waits: meanwhile the log goes on in the last file, and in two others.
    let mut text = receiver.recv().await.unwrap().unwrap().to_vec();
    append(3);
    rotate(&path);
    append(4);
    rotate(&path);
    append(5);
    stop.send(()).unwrap();
    while let Some(chunk) = receiver.recv().await {
        text.extend_from_slice(&chunk.unwrap());
    }
    follower.await.unwrap().unwrap();
    let text = String::from_utf8(text).unwrap();
    let numbers: Vec<_> = text.lines().map(|line| line.trim_end_matches('.')).collect();
    assert_eq!(numbers, ["0", "1", "2", "3", "4", "5"]);
}

#[test]
fn wrong_options_are_refused_with_their_name() {
    let now = Timestamp::now();
    for (query, name) in [
        ("tailLines=x", "tailLines"),
        ("limitBytes=0", "limitBytes"),
        ("sinceTime=yesterday", "sinceTime"),
        ("sinceSeconds=1&sinceTime=2026-01-02T03:04:08Z", "sinceTime"),
        ("stream=Both", "stream"),
    ] {
        let error = Options::parse(&Query::parse(query), now).unwrap_err();
        assert!(
            error.code == 400 && error.message.contains(name),
            "{query}: {error}"
        );
    }
}

#[tokio::test]
async fn following_sees_every_line_once_across_a_rotation_and_ends_with_the_container() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    std::fs::write(&path, log(0..2)).unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let (sender, mut receiver) = mpsc::channel(1024);
    let follower = tokio::spawn({
        let path = path.clone();
        async move {
            let options = options("follow=true");
            let stopped = async { drop(stopped.await) }.boxed();
            copy(&path, &options, Some(stopped), &mut Output::new(sender, &options)).await
        }
    });
    let mut text = String::new();
    let mut expect = async |wanted: &str| {
        while !text.ends_with(wanted) {
            let chunk = receiver.recv().await.expect("the follower goes on").unwrap();
            text.push_str(std::str::from_utf8(&chunk).unwrap());
        }
    };
    expect("line 1\n").await;
    let mut file = tokio::fs::OpenOptions::new()
        .append(true)
        .open(&path)
        .await
        .unwrap();
    // In two parts: half a line is not shown.
    file.write_all(b"2026-01-02T03:04:02.5Z stdout F li")
        .await
        .unwrap();
    file.flush().await.unwrap();
    file.write_all(b"ne 2\n").await.unwrap();
    file.flush().await.unwrap();
    expect("line 2\n").await;
    tokio::fs::rename(&path, dir.path().join("0.log.1"))
        .await
        .unwrap();
    tokio::fs::write(&path, log(3..5)).await.unwrap();
    expect("line 4\n").await;
    let mut file = tokio::fs::OpenOptions::new()
        .append(true)
        .open(&path)
        .await
        .unwrap();
    file.write_all(log(5..6).as_bytes()).await.unwrap();
    file.flush().await.unwrap();
    stop.send(()).unwrap();
    follower.await.unwrap().unwrap();
    while let Some(chunk) = receiver.recv().await {
        text.push_str(std::str::from_utf8(&chunk.unwrap()).unwrap());
    }
    let all: String = (0..6).map(|n| format!("line {n}\n")).collect();
    assert_eq!(text, all);
}

#[tokio::test]
async fn a_log_that_cannot_be_watched_is_polled_and_a_failure_is_its_last_line() {
    let dir = tempfile::tempdir().unwrap();
    // No watch can be added to a missing directory.
    let logs = dir.path().join("late");
    let options = options("follow=true");
    let path = logs.join("0.log");
    let running = || Some(std::future::pending().boxed());
    let reader = open(&path, &options, running()).await.unwrap();
    let (sender, mut receiver) = mpsc::channel(1);
    let output = Output::new(sender, &options);
    let client = async {
        std::fs::create_dir(&logs).unwrap();
        std::fs::write(&path, log(0..1)).unwrap();
        assert_eq!(receiver.recv().await.unwrap().unwrap(), "line 0\n");
        // A link to itself cannot be opened.
        std::os::unix::fs::symlink("0.log", logs.join("loop")).unwrap();
        std::fs::rename(logs.join("loop"), &path).unwrap();
        let last = receiver.recv().await.unwrap().unwrap();
        assert!(last.starts_with(b"failed to read the log file: "), "{last:?}");
        assert!(receiver.recv().await.is_none());
    };
    tokio::join!(reader.send(&options, output), client);
    assert!(open(&path, &options, running()).await.is_err());
}
