//! Text with terminal colours. The browser makes a text node of each span, so no output can become markup.

use serde::Serialize;
use vt100::Color;

/// The most spans in a log line. The rest of the line keeps the last style.
const MAX_SPANS: usize = 128;
const PALETTE: [u32; 16] = [
    0x3b4354, 0xff7d85, 0x55cc8a, 0xecb44e, 0x74a5ff, 0xd492f0, 0x56c8d8, 0xd3d9e5, 0x8590a8, 0xffa3a9,
    0x85e6b0, 0xffd787, 0x9fc1ff, 0xe6b8fa, 0x8de3ee, 0xffffff,
];

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Style {
    /// The foreground colour, as `0xRRGGBB`.
    #[serde(skip_serializing_if = "Option::is_none")]
    fg: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bg: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub classes: Vec<&'static str>,
}

impl Style {
    pub fn from_cell(cell: &vt100::Cell) -> Self {
        let classes = [
            ("bold", cell.bold()),
            ("dim", cell.dim()),
            ("italic", cell.italic()),
            ("underline", cell.underline()),
            ("inverse", cell.inverse()),
        ];
        Self {
            fg: rgb(cell.fgcolor()),
            bg: rgb(cell.bgcolor()),
            classes: classes
                .into_iter()
                .filter_map(|(name, is_set)| is_set.then_some(name))
                .collect(),
        }
    }
}

fn rgb(color: Color) -> Option<u32> {
    let level = |step: u8| if step == 0 { 0 } else { 55 + 40 * step };
    let [red, green, blue] = match color {
        Color::Default => return None,
        Color::Idx(index @ ..16) => return Some(PALETTE[usize::from(index)]),
        Color::Idx(index @ 16..232) => [36, 6, 1].map(|unit| level((index - 16) / unit % 6)),
        Color::Idx(grey) => [8 + 10 * (grey - 232); 3],
        Color::Rgb(red, green, blue) => [red, green, blue],
    };
    Some(u32::from_be_bytes([0, red, green, blue]))
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Span {
    pub text: String,
    #[serde(flatten)]
    pub style: Style,
}

/// Turns log lines into spans. Keeps colours, also from one line to the next, and drops all other escape
/// sequences.
#[derive(Default)]
pub struct LogStyler {
    /// An emulator that receives only the colour sequences. Its first cell shows their effect.
    pen: Option<vt100::Parser>,
    style: Style,
    spans: Vec<Span>,
}

impl LogStyler {
    pub fn line(&mut self, bytes: &[u8]) -> Vec<Span> {
        vte::Parser::new().advance(self, bytes);
        std::mem::take(&mut self.spans)
    }
}

impl vte::Perform for LogStyler {
    fn print(&mut self, character: char) {
        let is_full = self.spans.len() == MAX_SPANS;
        match self.spans.last_mut() {
            Some(last) if is_full || last.style == self.style => last.text.push(character),
            _ => self.spans.push(Span {
                text: character.into(),
                style: self.style.clone(),
            }),
        }
    }

    fn execute(&mut self, byte: u8) {
        if byte == b'\t' {
            self.print('\t');
        }
    }

    fn csi_dispatch(&mut self, params: &vte::Params, intermediates: &[u8], _: bool, action: char) {
        if action == 'm' && intermediates.is_empty() {
            let join = |parts: &[u16]| parts.iter().map(u16::to_string).collect::<Vec<_>>().join(":");
            let params = params.iter().map(join).collect::<Vec<_>>().join(";");
            let pen = self.pen.get_or_insert_default();
            pen.process(format!("\x1b[{params}m\rx").as_bytes());
            self.style = pen.screen().cell(0, 0).map(Style::from_cell).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_log_keeps_colours_and_loses_other_sequences() {
        let mut styler = LogStyler::default();
        let red = |text| json!({"text": text, "fg": 0xff0000, "classes": ["bold"]});
        let first = styler.line(b"a\x1b[2J\tb\x1b[1;38;5;196mc\x1b]0;unterminated\n");
        assert_eq!(json!(first), json!([{"text": "a\tb"}, red("c")]));
        assert_eq!(json!(styler.line(b"d\x1b[me")), json!([red("d"), {"text": "e"}]));
        assert_eq!(styler.line(&b"\x1b[31ma\x1b[32mb".repeat(1000)).len(), MAX_SPANS);
    }
}
