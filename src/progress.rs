//! The progress bar of `skiff image pull` and `skiff image import`.

use std::{
    io::{IsTerminal as _, Write as _, stderr},
    time::Duration,
};

use skiff_image::Progress;

use crate::output::amount;

const REDRAW_PERIOD: Duration = Duration::from_millis(100);
const BAR_WIDTH: usize = 30;
/// Returns to the start of the line and clears it.
const ERASE: &str = "\r\x1b[K";

/// Runs `work`, with a bar on standard error if that is a terminal. The bar is erased at the end.
pub async fn show<T>(verb: &str, progress: &Progress, work: impl Future<Output = T>) -> T {
    if !stderr().is_terminal() || std::env::var_os("TERM").is_some_and(|term| term == "dumb") {
        return work.await;
    }
    let mut work = std::pin::pin!(work);
    loop {
        let columns = rustix::termios::tcgetwinsize(stderr()).map_or(0, |size| size.ws_col);
        let columns = if columns == 0 { 80 } else { columns.into() };
        let _ = stderr().write_all(format!("{ERASE}{}", line(verb, progress.bytes(), columns)).as_bytes());
        if let Ok(result) = tokio::time::timeout(REDRAW_PERIOD, &mut work).await {
            let _ = stderr().write_all(ERASE.as_bytes());
            return result;
        }
    }
}

/// Formats a line that is shorter than `columns`: one that wraps could not be erased.
fn line(verb: &str, (done, total): (u64, u64), columns: usize) -> String {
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
