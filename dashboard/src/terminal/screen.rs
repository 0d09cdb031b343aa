//! The emulated screen, and its changes as frames for the browser, which keeps the scrollback.

use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use crate::styled::{Span, Style};

const MAX_ROWS: u16 = 200;
const MAX_COLUMNS: u16 = 500;
/// The most rows of scrollback in one frame. A flood loses its older lines.
const MAX_SCROLLED_ROWS: usize = 5000;
const MAX_SCROLLED_SPANS: usize = 20_000;
pub const SKIPPED: &str = "[output skipped]";
/// The DEC line-drawing set, from `` ` `` to `~`.
const LINE_DRAWING: &str = "◆▒␉␌␍␊°±␤␋┘┐┌└┼⎺⎻─⎼⎽├┤┴┬│≤≥π≠£·";

#[derive(Clone, Copy, Deserialize)]
pub struct Size {
    rows: u16,
    columns: u16,
}

impl Size {
    /// Returns rows and columns.
    pub fn bounded(self) -> [NonZeroU16; 2] {
        [(self.rows, MAX_ROWS), (self.columns, MAX_COLUMNS)]
            .map(|(count, max)| NonZeroU16::MIN.saturating_add(count.clamp(2, max) - 1))
    }
}

#[derive(Clone, PartialEq, Serialize)]
struct Row {
    spans: Vec<Span>,
    wraps: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Frame {
    /// The rows that have left the top of the screen.
    scrolled: Vec<Row>,
    /// The visible rows, with `None` for a row that has not changed.
    rows: Vec<Option<Row>>,
    application_cursor: bool,
    bracketed_paste: bool,
}

/// Recognises the sequences that programs expect of an xterm but that vt100 does not implement.
#[derive(Default)]
struct Supplement {
    draws_lines: bool,
    found: Option<Sequence>,
}

enum Sequence {
    Drawn(char),
    SameAs(&'static str),
    CursorQuery,
    IdentityQuery,
}

impl vte::Perform for Supplement {
    fn print(&mut self, character: char) {
        if self.draws_lines && character >= '`' {
            self.found = LINE_DRAWING
                .chars()
                .nth(character as usize - '`' as usize)
                .map(Sequence::Drawn);
        }
    }

    fn esc_dispatch(&mut self, intermediates: &[u8], _: bool, action: u8) {
        match (intermediates, action) {
            (b"(", _) | (b"", b'c') => self.draws_lines = action == b'0',
            (b"", b'D') => self.found = Some(Sequence::SameAs("\n")),
            (b"", b'E') => self.found = Some(Sequence::SameAs("\r\n")),
            _ => {}
        }
    }

    fn csi_dispatch(&mut self, params: &vte::Params, intermediates: &[u8], _: bool, action: char) {
        self.found = match (intermediates, params.iter().next(), action) {
            (b"", Some([6]), 'n') => Some(Sequence::CursorQuery),
            (b"", _, 'c') => Some(Sequence::IdentityQuery),
            (b"", _, 's') => Some(Sequence::SameAs("\x1b7")),
            (b"", _, 'u') => Some(Sequence::SameAs("\x1b8")),
            _ => None,
        };
    }
}

pub struct Screen {
    emulator: vt100::Parser,
    scanner: vte::Parser,
    supplement: Supplement,
    sent: Vec<Row>,
}

impl Screen {
    pub fn new(size: Size) -> Self {
        let [rows, columns] = size.bounded();
        Self {
            emulator: vt100::Parser::new(rows, columns, MAX_SCROLLED_ROWS),
            scanner: vte::Parser::new(),
            supplement: Supplement::default(),
            sent: Vec::new(),
        }
    }

    pub fn resize(&mut self, size: Size) {
        let [rows, columns] = size.bounded();
        self.emulator.set_size(rows, columns);
    }

    /// Applies a program's output, and returns the answers to its queries.
    pub fn write(&mut self, output: &[u8]) -> String {
        let mut answers = String::new();
        for byte in output.chunks(1) {
            self.scanner.advance(&mut self.supplement, byte);
            let found = self.supplement.found.take();
            if !matches!(found, Some(Sequence::Drawn(_))) {
                self.emulator.process(byte);
            }
            match found {
                Some(Sequence::Drawn(character)) => self.emulator.process(character.to_string().as_bytes()),
                Some(Sequence::SameAs(known)) => self.emulator.process(known.as_bytes()),
                Some(Sequence::CursorQuery) => {
                    let (row, column) = self.cursor();
                    answers += &format!("\x1b[{};{}R", row + 1, column + 1);
                }
                Some(Sequence::IdentityQuery) => answers += "\x1b[?1;2c",
                None => {}
            }
        }
        answers
    }

    fn cursor(&self) -> (u16, u16) {
        let screen = self.emulator.screen();
        let (row, column) = screen.cursor_position();
        (row, column.min(screen.size().1.get() - 1))
    }

    /// Returns the changes since the last frame.
    pub fn frame(&mut self) -> Frame {
        let cursor = (!self.emulator.screen().hide_cursor()).then(|| self.cursor());
        let screen = self.emulator.screen_mut();
        let mut scrolled = Vec::new();
        let mut spans = 0;
        while scrolled.len() < screen.scrollback_len() && spans < MAX_SCROLLED_SPANS {
            screen.set_scrollback(scrolled.len() + 1);
            let row = row(screen, 0, None);
            spans += row.spans.len();
            scrolled.push(row);
        }
        if scrolled.len() == MAX_SCROLLED_ROWS || scrolled.len() < screen.scrollback_len() {
            let spans = vec![Span {
                text: SKIPPED.into(),
                ..Span::default()
            }];
            scrolled.push(Row { spans, wraps: false });
        }
        scrolled.reverse();
        screen.clear_scrollback();
        let rows = (0..screen.size().0.get()).map(|index| row(screen, index, cursor));
        let before = std::mem::replace(&mut self.sent, rows.collect());
        let changed = |(index, row): (usize, &Row)| (before.get(index) != Some(row)).then(|| row.clone());
        Frame {
            scrolled,
            rows: self.sent.iter().enumerate().map(changed).collect(),
            application_cursor: screen.application_cursor(),
            bracketed_paste: screen.bracketed_paste(),
        }
    }
}

fn row(screen: &vt100::Screen, index: u16, cursor: Option<(u16, u16)>) -> Row {
    let mut spans = Vec::<Span>::new();
    let cells = (0..MAX_COLUMNS).map_while(|column| Some((column, screen.cell(index, column)?)));
    for (column, cell) in cells.filter(|(_, cell)| !cell.is_wide_continuation()) {
        let text = if cell.has_contents() { cell.contents() } else { " " };
        let mut style = Style::from_cell(cell);
        if cursor == Some((index, column)) {
            style.classes.push("cursor");
        }
        // A glyph of a fallback font has another width, so it gets a box of its own.
        if !text.is_ascii() {
            style
                .classes
                .push(if cell.is_wide() { "two-cells" } else { "one-cell" });
        }
        match spans.last_mut() {
            Some(last) if text.is_ascii() && last.style == style => last.text += text,
            _ => spans.push(Span {
                text: text.into(),
                style,
            }),
        }
    }
    let wraps = screen.row_wrapped(index);
    if let Some(last) = spans
        .last_mut()
        .filter(|last| !wraps && last.style == Style::default())
    {
        last.text.truncate(last.text.trim_end().len());
    }
    Row { spans, wraps }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts<'a>(rows: impl IntoIterator<Item = &'a Row>) -> Vec<String> {
        rows.into_iter()
            .map(|row| row.spans.iter().map(|span| &*span.text).collect())
            .collect()
    }

    #[test]
    fn frames_carry_each_change_once() {
        let mut screen = Screen::new(Size { rows: 2, columns: 9 });
        let answer = screen.write("\x1b[?25la\r\nb\r\n\x1b(0lqk\x1b(Bq\r\n日e\u{301}\x1b[6n".as_bytes());
        assert_eq!(answer, "\x1b[2;4R");
        let frame = screen.frame();
        assert_eq!(texts(&frame.scrolled), ["a", "b"]);
        assert_eq!(texts(frame.rows.iter().flatten()), ["┌─┐q", "日e\u{301}"]);
        screen.write(b"!");
        let frame = screen.frame();
        assert!(frame.scrolled.is_empty());
        assert_eq!(texts(frame.rows.iter().flatten()), ["日e\u{301}!"]);
    }

    #[test]
    fn floods_and_sizes_are_bounded() {
        let mut screen = Screen::new(Size {
            rows: u16::MAX,
            columns: 0,
        });
        screen.write(&b"y\r\n".repeat(2 * MAX_SCROLLED_ROWS));
        let frame = screen.frame();
        assert_eq!(
            (frame.scrolled.len(), frame.rows.len()),
            (MAX_SCROLLED_ROWS + 1, MAX_ROWS.into())
        );
    }
}
