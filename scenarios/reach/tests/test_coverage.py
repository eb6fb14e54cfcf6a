"""Counting lines, exclusions, and the places where the probes attach to the current code."""

import unittest

from reach import exclusions, instrumented, interface, tally
from reach.exclusions import Exclusion
from reach.llvm import Executed
from reach.scratch import HERE, Failure, read_checkout

SOURCE = b"""impl<T> fmt::Display for A<T> {
    fn fmt() {
        // a comment
    }
}
fn free() {}
"""


class Coverage(unittest.TestCase):
    def test_lines_are_counted_by_function_and_an_idle_exclusion_is_an_error(self) -> None:
        executed = Executed({2: False, 3: False, 4: False, 6: True}, {(2, 5, 4, 6): False, (6, 1, 6, 13): True})
        units = tally.split("core/src/a.rs", SOURCE, executed)
        self.assertEqual(tally.count(units), tally.Count(1, 3, 1, 2))
        tally.exclude(units, [Exclusion("core/*", "<A as Display>::*", "why")])
        self.assertEqual([unit.function for unit in units if not unit.exclusion], ["free"])
        with self.assertRaisesRegex(Failure, "matches no code"):
            tally.exclude(units, [Exclusion("core/*", "gone", "why")])

    def test_the_probes_and_the_lists_of_variants_fit_the_checkout(self) -> None:
        files = instrumented.with_probes(read_checkout())
        usage = interface.usage(files, "Request Put\nStatus NoLeader\nInput Wakeup\nHaltReason Removed\n")
        self.assertEqual(len(usage["Request"].unused), usage["Request"].variants - 1)
        self.assertIn("Range", usage["Request"].unused)

    def test_the_checked_in_exclusions_are_well_formed(self) -> None:
        self.assertTrue(exclusions.read(HERE / "exclusions.toml"))
        self.assertTrue(exclusions.read(HERE / "server-exclusions.toml"))

    def test_a_field_with_one_value_is_constant(self) -> None:
        log = "".join(f'NodeConfig {{"a":{a},"b":{{"secs":1,"nanos":500000000}}}}\n' for a in (1, 2))
        self.assertEqual(interface.constant_fields(log), {"b": "1.5 s"})
