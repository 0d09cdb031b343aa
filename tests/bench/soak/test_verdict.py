"""Tests the verdict on synthetic heaps, which are sampled as in a whole run."""

import random
import unittest
from collections.abc import Callable

from .verdict import DECISIVE_ROUNDS, LIMITS, growth

WARM_UP = 300
MIB = 2**20


class VerdictTest(unittest.TestCase):
    def check(self, grows: bool, heap: Callable[[int], float]) -> None:
        for seed in range(50):
            noise = random.Random(seed)
            numbers = range(WARM_UP, WARM_UP + DECISIVE_ROUNDS + 1, 100)
            samples = [(number, 20 * MIB + heap(number) + noise.uniform(0, 50_000)) for number in numbers]
            self.assertEqual(growth(samples) > LIMITS["heap bytes"], grows, f"seed {seed}")

    def test_noise_is_flat(self) -> None:
        self.check(False, lambda _: 0)

    def test_a_small_leak_grows(self) -> None:
        self.check(True, lambda number: 1024 * number)
        self.check(True, lambda number: 150 * number)

    def test_a_leak_into_a_table_that_doubles_grows(self) -> None:
        for first in range(8, 16):
            self.check(True, lambda number, first=first: 25 * first * 2 ** (8 * number // first).bit_length())

    def test_one_step_of_a_bounded_table_is_flat(self) -> None:
        for at in range(WARM_UP, WARM_UP + DECISIVE_ROUNDS, 200):
            self.check(False, lambda number, at=at: 64 * 1024 * (number > at))

    def test_a_sawtooth_neither_is_nor_hides_a_leak(self) -> None:
        self.check(False, lambda number: number % 200 * 40_000)
        self.check(True, lambda number: number % 200 * 40_000 + 1024 * number)

    def test_a_late_spike_is_flat(self) -> None:
        self.check(False, lambda number: 8 * MIB * (number == WARM_UP + DECISIVE_ROUNDS))
