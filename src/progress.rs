//! The progress bar of the commands that copy images and volumes.
//!
//! Failed writes to standard error are ignored, because progress must not fail the work that it shows.

use std::{
    collections::HashSet,
    io::{IsTerminal as _, Write as _, stderr},
    time::{Duration, Instant},
};

use skiff_image::Progress;

use crate::output::{amount, printable};

const REDRAW_PERIOD: Duration = Duration::from_millis(100);
const LINE_PERIOD: Duration = Duration::from_secs(5);
const BAR_WIDTH: usize = 30;
/// Returns to the start of the line and clears it.
const ERASE: &str = "\r\x1b[K";

/// Runs `work`, with a bar on standard error if that is a terminal. The bar is erased at the end.
pub async fn show<T>(verb: &str, progress: &Progress, work: impl Future<Output = T>) -> T {
    if !can_draw() {
        return work.await;
    }
    let mut work = std::pin::pin!(work);
    loop {
        draw(verb, progress.bytes());
        if let Ok(result) = tokio::time::timeout(REDRAW_PERIOD, &mut work).await {
            erase();
            return result;
        }
    }
}

/// Shows the steps of remote work on standard error: as a bar on a terminal, and elsewhere as occasional
/// lines.
#[derive(Default)]
pub struct Steps {
    printed: Option<(String, Instant)>,
    warnings: HashSet<String>,
}

impl Steps {
    /// Shows the current step, with the bytes done and in total; a total of 0 is unknown.
    pub fn show(&mut self, step: &str, (done, total): (u64, u64)) {
        let step = printable(step);
        let done = done.min(total);
        if can_draw() {
            draw(&step, (done, total));
        } else if self
            .printed
            .as_ref()
            .is_some_and(|(last, at)| *last == step && (total == 0 || at.elapsed() < LINE_PERIOD))
        {
            return;
        } else if total == 0 {
            let _ = writeln!(stderr(), "{step}");
        } else {
            let _ = writeln!(stderr(), "{step}: {} of {}", amount(done), amount(total));
        }
        self.printed = Some((step, Instant::now()));
    }

    /// Prints a failure that will be retried, unless it has been printed.
    pub fn warn(&mut self, failure: &str) {
        if self.warnings.insert(failure.into()) {
            erase();
            let _ = writeln!(stderr(), "skiff: warning: {} (retrying)", printable(failure));
        }
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        if self.printed.is_some() {
            erase();
        }
    }
}

fn can_draw() -> bool {
    stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

fn draw(verb: &str, bytes: (u64, u64)) {
    let columns = rustix::termios::tcgetwinsize(stderr()).map_or(0, |size| size.ws_col);
    let columns = if columns == 0 { 80 } else { columns.into() };
    let _ = stderr().write_all(format!("{ERASE}{}", line(verb, bytes, columns)).as_bytes());
}

fn erase() {
    if can_draw() {
        let _ = stderr().write_all(ERASE.as_bytes());
    }
}

/// Formats a line that is shorter than `columns`: one that wraps could not be erased.
fn line(verb: &str, (done, total): (u64, u64), columns: usize) -> String {
    // Bytes that are sent again count twice.
    let done = done.min(total);
    let mut line = verb.to_owned();
    if total > 0 {
        let share = |of: usize| (u128::from(done) * of as u128 / u128::from(total)) as usize;
        let numbers = format!("{:3}% {} / {}", share(100), amount(done), amount(total));
        let width = columns.saturating_sub(verb.len() + 30).min(BAR_WIDTH);
        line = format!("{verb} [{:width$}] {numbers}", "=".repeat(share(width)));
    }
    line.chars().take(columns - 1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_the_share_and_fits_the_terminal() {
        assert_eq!(line("pulling", (0, 0), 80), "pulling");
        let half = (1_500_000, 3_000_000);
        assert_eq!(
            line("pulling", half, 47),
            "pulling [=====     ]  50% 1.5 MB / 3.0 MB"
        );
        assert!((1..100).all(|columns| line("pulling", half, columns).len() < columns));
    }
}
