"""Tests that the judge of recorded times can fail."""

import unittest

import times


class JudgeTest(unittest.TestCase):
    def test_a_time_at_its_limit_passes(self):
        figures, failures = times.judge("failover 2.5 10\nfailover 10 10\n", {"failover"})
        self.assertEqual(figures, ["figure failover skiff=10.000 peer=- ratio=- goal=10 unit=s ok"])
        self.assertEqual(failures, [])

    def test_one_time_over_its_limit_fails(self):
        figures, failures = times.judge("failover 1 10\nfailover 10.1 10\nfailover 2 10\n", {"failover"})
        self.assertEqual(figures, ["figure failover skiff=10.100 peer=- ratio=- goal=10 unit=s short"])
        self.assertEqual(failures, ["failover took 10.100 s, and its limit is 10 s"])

    def test_a_time_that_was_not_measured_fails(self):
        _, failures = times.judge("other 1 10\n", {"failover"})
        self.assertEqual(failures, ["failover was not measured: add its test to tests/bench/latencies"])

    def test_every_call_must_have_a_literal_name(self):
        source = 'pub fn record_time(name: &str) {}\nrecord_time("a-1", x);\nskip::record_time(\n    "b",\n    y,\n);'
        self.assertEqual(times.recorded_names(source), {"a-1", "b"})
        with self.assertRaises(ValueError):
            times.recorded_names("record_time(name, took, limit);")
