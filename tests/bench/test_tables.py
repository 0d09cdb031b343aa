import re
import unittest

from tests.bench import tables

OUTPUT = "  figure early skiff=9 peer=- ratio=- goal=1 unit=s ok\nfigure rate skiff=1.234e+04 peer=20 ratio=0.50 goal=>=1 unit=1/s short\n"
PAGE = "Before.\n\n<!-- tests/bench/figures writes the table `one`. -->\n\n| old |\n| --- |\n\nAfter.\n\n| other |\n"


class Tables(unittest.TestCase):
    def test_only_the_closing_lines_of_an_output_count(self):
        self.assertEqual(tables.parse(OUTPUT), {"rate": 12340, "rate:peer": 20, "rate:ratio": 0.5})

    def test_a_value_keeps_its_significant_digits(self):
        values = {0: "0", 0.0456: "0.046", 0.2: "0.20", 3: "3.0", 9.97: "10", 74.6: "75", 691.2: "691", 12345: "12,300"}
        self.assertEqual({value: tables.rounded(value) for value in values}, values)

    def test_only_the_marked_table_is_replaced(self):
        filled = tables.fill(PAGE, {"one": "| {a/b} s |\n"}, {"a/b": "3"})
        self.assertEqual(filled, PAGE.replace("| old |\n| --- |\n", "| 3 s |\n"))

    def test_a_missing_figure_is_an_error(self):
        with self.assertRaises(tables.MissingFigure):
            tables.fill(PAGE, {"one": "| {a/b} s |\n"}, {})

    def test_the_pages_have_each_table_once_and_one_value_for_each_figure(self):
        templates, texts = tables.templates(), {}
        written = [(name, table) for page in tables.PAGES for _, name, table in tables.TABLE.findall(page.read_text())]
        self.assertCountEqual([name for name, _ in written], templates)
        for name, table in written:
            parts = tables.PLACEHOLDER.split(templates[name])
            values = re.fullmatch("([^|]+?)".join(map(re.escape, parts[::2])), table)
            self.assertTrue(values, f"the table {name} differs from tests/bench/tables.md")
            for placeholder, value in zip(parts[1::2], values.groups(), strict=True):
                self.assertEqual(texts.setdefault(placeholder, value), value, placeholder)

    def test_each_figure_stands_once_and_the_headlines_only_repeat(self):
        used = {name: tables.PLACEHOLDER.findall(table) for name, table in tables.templates().items()}
        headlines = used.pop("headlines")
        on_page = [placeholder for placeholders in used.values() for placeholder in placeholders]
        self.assertCountEqual(on_page, set(on_page))
        self.assertLessEqual(set(headlines), set(on_page))
