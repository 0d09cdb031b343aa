import pathlib
import re
import sys
import unittest
from unittest import mock

TESTS = pathlib.Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "bench"), str(TESTS / "lib")]
import tables
from rows import report, runner
from rows.meter import Cost
from rows.model import Row, Scene, Step, select, without
from rows.scenes import LEFT_OUT, SCENES

# Each match is a command and its usage.
COMMAND = re.compile(r"^### (skiff .*)\n+(?:```\w*\n)?`?(.*?)`?$", re.MULTILINE)
ROWS = {scene.name_of(row): row for scene in SCENES for row in scene.rows}


def busy(seconds: float) -> Cost:
    return Cost(wall=seconds, cpu=seconds)


def result(name: str, small: Cost | Exception, large: Cost | Exception, **fields: object) -> report.Result:
    return report.Result(name, Row(name, "true", "^", **fields), "1/10", small, large)


def marks(*results: report.Result) -> list[tuple[str, list[str]]]:
    return [(line.result.name, line.marks) for line in report.judge(results)]


def scripts(step: Step) -> list[str]:
    if isinstance(step, tuple):
        return [script for part in step for script in scripts(part)]
    return [step] if isinstance(step, str) else []


class Report(unittest.TestCase):
    def test_growth_and_ratio_are_quotients_of_wall_times(self) -> None:
        lines = report.judge([result("row", Cost(0.5, 0.25), Cost(4, 3, 2, 5 * 2**20), baseline="base"), result("base", busy(1), busy(2))])
        self.assertEqual(report.cells(lines[0]), ["", "row", "1/10", "500", "4,000", "8.0", "3,000", "12", "2,000", "5.0", "2.0", "base"])
        self.assertEqual(tables.parse(report.figures(lines)), {"row": 4, "row:ratio": 2, "base": 2})

    def test_the_worst_row_comes_first(self) -> None:
        self.assertEqual(marks(
            result("level", busy(1), busy(1)),
            result("at the limit", busy(1), busy(15)),
            result("above its own limit", busy(1), busy(3), max_growth=2),
            result("behind", busy(4), busy(4), baseline="level", max_ratio=2),
            result("sleeps", Cost(1, 0.01), busy(1)),
            result("quadratic", busy(1), busy(100)),
            result("broken", busy(1), OSError("refused")),
        ), [("broken", ["FAILED"]), ("quadratic", ["GROWS"]), ("sleeps", ["WAITS"]), ("behind", ["SLOW"]),
            ("above its own limit", ["GROWS"]), ("at the limit", []), ("level", [])])

    def test_noise_and_accepted_waits_get_no_mark(self) -> None:
        for one in (result("tiny", busy(0.0001), busy(0.01)), result("syncs", Cost(0.1, 0.001), Cost(0.1, 0.001)),
                    result("shares a core", Cost(2, 1), Cost(2, 1)), result("samples", Cost(1, 0), Cost(1, 0), waits_for="a sample")):
            self.assertEqual(marks(one), [(one.name, [])])

    def test_a_failed_baseline_gives_no_ratio_and_is_explained(self) -> None:
        lines = report.judge([result("row", busy(1), busy(1), baseline="base", max_ratio=1), result("base", busy(1), OSError("refused"))])
        self.assertIsNone(lines[1].ratio)
        self.assertIn("base failed at the large size: OSError: refused\n1 of 2 rows are marked", report.table(lines))


class Runner(unittest.TestCase):
    def test_a_row_without_its_proof_fails_and_still_cleans_up(self) -> None:
        after = mock.Mock()
        with mock.patch("rows.meter.wait_for_rest"), mock.patch("rows.meter.timed", lambda operation: (busy(1), operation())):
            for output, says, outcome in [("10", "^$N$", Cost), ("100", "^$N$", Exception), ("a\nb", without("b"), Exception), ("a", without("b"), Cost)]:
                row = Row("row", mock.Mock(return_value=output), says, after=after)
                self.assertIsInstance(runner.run_row(row, mock.Mock(size=10), 1), outcome)
        self.assertEqual(after.call_count, 4)

    def test_a_filter_brings_the_baseline(self) -> None:
        scenes = [Scene("a", 1, "", (), [Row("base", "", ""), Row("other", "", "")]), Scene("b", 1, "", (), [Row("row", "", "", baseline="a: base")]),
                  Scene("c", 1, "", (), [Row("other", "", "")])]
        self.assertEqual([[row.name for row in scene.rows] for scene in select(scenes, [re.compile("^b: ")])], [["base"], ["row"]])

    def test_the_large_size_is_ten_times_the_small_one_at_any_scale(self) -> None:
        self.assertEqual([Scene("a", 5, "", (), []).sizes(scale) for scale in (1, 0.5, 0.01)], [(5, 50), (2, 20), (1, 10)])


class Rows(unittest.TestCase):
    def test_names_are_unique_and_each_row_has_a_proof_and_a_real_baseline(self) -> None:
        self.assertEqual(len(ROWS), sum(len(scene.rows) for scene in SCENES))
        for name, row in ROWS.items():
            self.assertTrue(row.says, name)
            self.assertIn(row.baseline, {None, *ROWS} - {name})

    def test_every_command_is_timed_or_has_a_reason(self) -> None:
        usages = dict(COMMAND.findall((TESTS.parent / "docs/reference/commands.md").read_text()))
        self.assertEqual(usages["skiff node"], "skiff node <COMMAND>")
        commands = {name for name, usage in usages.items() if not re.fullmatch(rf"{name}( \[FLAGS\])? <COMMAND>", usage)}
        # The longest name wins, so that `skiff server list` does not count for `skiff server`.
        names = re.compile(f"({'|'.join(sorted(usages, key=len, reverse=True))})(?![\\w-])")
        timed = {name for row in ROWS.values() for script in scripts(row.run) for name in names.findall(script)}
        self.assertEqual(commands - timed, set(LEFT_OUT), "add a row to tests/bench/rows/subjects, or a reason to LEFT_OUT")
