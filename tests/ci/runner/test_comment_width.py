"""Tests which lines .ci/comment_width.py reports."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[3] / ".ci/comment_width.py"
WORDS = "word " * 8


def is_accepted(source: str) -> bool:
    with tempfile.TemporaryDirectory() as root:
        Path(root, "rustfmt.toml").write_text("max_width = 30\n")
        Path(root, "a.rs").write_text(source, encoding="utf-8")
        return subprocess.run([sys.executable, "-B", SCRIPT, root], capture_output=True, check=False).returncode == 0


class CommentWidthTest(unittest.TestCase):
    def test_characters_count_and_not_bytes(self):
        self.assertTrue(is_accepted("// " + "é" * 27))
        self.assertFalse(is_accepted("// " + "é" * 28))

    def test_tables_code_diagrams_and_urls_may_be_wide(self):
        lines = [f"| {WORDS} |", "```", WORDS, "```", "", f"    {WORDS}", f"└─ {WORDS}", f"<https://{'a' * 30}.example>"]
        self.assertTrue(is_accepted("".join(f"/// {line}\n" for line in lines)))

    def test_prose_beside_them_may_not(self):
        for lines in [["```", "```", WORDS], ["- a", "  - b", f"    {WORDS}"], [f"{WORDS} https://a.example"]]:
            self.assertFalse(is_accepted("".join(f"//! {line}\n" for line in lines)), lines)
