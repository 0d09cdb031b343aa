"""Checks that the runner reports what its jobs did."""

import contextlib
import io
import tempfile
import unittest
from pathlib import Path

import cargo
import jobs
from report import Stages, summarize


class Runner(unittest.TestCase):
    def summary(self, *scripts, skipped=""):
        """Runs each shell script as a job, and returns the verdict and the printed text."""
        with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()) as printed:
            logs = Path(folder)
            (logs / "skips").write_text(skipped)
            results = [jobs.run(jobs.Job(f"job{n}", ["sh", "-c", script]), logs) for n, script in enumerate(scripts)]
            return summarize(results, Stages(0), logs / "skips"), printed.getvalue()

    def test_the_output_of_every_harness_is_read(self):
        log = (
            "test a::b ... ok <1.500s>\ntest root: c ... FAILED (250 ms, exit status: 1)\ntest d ... ok (12.0ms)\n"
            "test g ... ignored\ntest result: ok. 3 passed\n"
        )
        seconds = {"a::b": 1.5, "root: c": 0.25, "d": 0.012}
        self.assertEqual(jobs.read_results(log), (["a::b", "d"], ["root: c"], seconds))
        log = "test e    ... ended f ... FAILED <1.000s>\nok\nended e ... ok <3.000s>\ntest f    ... FAILED\n"
        self.assertEqual(jobs.read_results(log), (["e"], ["f"], {"e": 3.0, "f": 1.0}))

    def test_a_job_that_is_killed_after_its_tests_have_passed_fails_the_run(self):
        has_passed, printed = self.summary("echo 'test a ... ok'; echo the reason; kill -9 $$", "true")
        self.assertFalse(has_passed)
        self.assertIn("the reason", printed)
        self.assertIn("\n1 passed, 1 failed, 0 skipped\n", printed)

    def test_a_skipped_test_is_named_and_not_counted_as_passed(self):
        has_passed, printed = self.summary("echo 'test a::b ... ok'; echo 'test c ... ok'", skipped="SKIPPED a::b: root\n")
        self.assertTrue(has_passed)
        self.assertIn("SKIPPED a::b: root", printed)
        self.assertIn("\n1 passed, 0 failed, 1 skipped\n", printed)

    def test_a_run_without_a_test_fails(self):
        self.assertFalse(self.summary("true")[0])

    def test_only_rust_blocks_are_doc_examples(self):
        diagram = "//! ```text\n//! a\n//! ```\n"
        self.assertFalse(cargo.has_doc_example(diagram * 2))
        for fence in ["```", "```no_run", "```rust,should_panic"]:
            self.assertTrue(cargo.has_doc_example(f"{diagram}    /// {fence}\n    /// a();\n    /// ```\n"), fence)
