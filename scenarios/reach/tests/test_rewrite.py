"""A mutant behind its switch must behave as the same mutant written into the source."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from reach import mutated, rewrite, syntax
from reach.listing import Mutant
from reach.scratch import HERE

SOURCE = """
#[derive(Debug, Default)]
struct Pair { a: i64, b: i64 }
fn logic(a: i64, b: i64) -> bool { /* é */ a < b && b > 2 && !(a == 0) }
fn sum(a: i64, b: i64) -> i64 {
    let mut total = a + b + 2; // a comment
    total += -a;
    total
}
fn arms(a: i64, b: i64) -> u8 {
    match a { 0 | 1 => 1, n if n > b => 2, _ => 3 }
}
fn pair(a: i64, b: i64) -> Pair { Pair { a: a * b, ..Pair::default() } }
fn items(a: i64) -> impl Iterator<Item = i64> { 0..a }
pub fn all(a: i64, b: i64) -> String {
    format!("{:?}", (logic(a, b), sum(a, b), arms(a, b), pair(a, b), items(a).collect::<Vec<_>>()))
}
"""
# The genre, the code with the replaced part between « and », and the replacement.
CHANGES = [
    ("BinaryOperator", "a «<» b", "<="),
    ("BinaryOperator", "a «<» b", "=="),
    ("BinaryOperator", "b «&&» b", "||"),
    ("BinaryOperator", "2 «&&» !", "||"),
    ("BinaryOperator", "b «>» 2", ">="),
    ("UnaryOperator", "«!»(a", ""),
    ("FnValue", "«a < b && b > 2 && !(a == 0)»", "true"),
    ("FnValue", "«a < b && b > 2 && !(a == 0)»", "false"),
    ("BinaryOperator", "b «+» 2", "*"),
    ("BinaryOperator", "a «+» b", "-"),
    ("BinaryOperator", "total «+=»", "-="),
    ("UnaryOperator", "«-»a;", ""),
    ("MatchArm", "«0 | 1 => 1,»", ""),
    ("MatchArmGuard", "«n > b»", "true"),
    ("MatchArmGuard", "«n > b»", "false"),
    ("BinaryOperator", "n «>» b", ">="),
    ("StructField", "«a: a * b,»", ""),
    ("BinaryOperator", "a «*» b", "+"),
    ("FnValue", "«0..a»", "::std::iter::empty()"),
    ("FnValue", "«0..a»", "::std::iter::once(1)"),
]
MAIN = """
fn main() {
    let arguments: Vec<i64> = std::env::args().skip(1).map(|text| text.parse().unwrap()).collect();
    for pair in arguments.chunks(2) {
        println!("{}", [switched::all, original::all, WRITTEN].map(|all| all(pair[0], pair[1])).join("|"));
    }
}
"""
INPUTS = [(a, b) for a in range(4) for b in range(4)]


def mutant(source: str, genre: str, marked: str, replacement: str) -> Mutant:
    before, rest = marked.split("«")
    part, after = rest.split("»")
    start = source.encode().index((before + part + after).encode()) + len(before)
    return Mutant("a.rs", 1, start, start + len(part), replacement, genre, marked, "")


MUTANTS = dict(enumerate(mutant(SOURCE, *change) for change in CHANGES))


class Compiled(unittest.TestCase):
    program: Path

    @classmethod
    def setUpClass(cls) -> None:
        directory, source = Path(cls.enterClassContext(tempfile.TemporaryDirectory())), SOURCE.encode()
        modules = {"switched": rewrite.rewrite(source, MUTANTS, plain={4})[0], "original": source}
        modules |= {f"m{n}": source[: m.start] + m.replacement.encode() + source[m.end :] for n, m in MUTANTS.items()}
        modules["switch"] = (HERE / "switch.rs.in").read_bytes() + b"const MUTANTS: usize = 99;"
        main = MAIN.replace("WRITTEN", ", ".join(f"m{number}::all" for number in MUTANTS))
        (directory / "main.rs").write_text(main + "".join(f"mod {n} {{ {t.decode()} }}\n" for n, t in modules.items()))
        cls.program = directory / "main"
        subprocess.run(["rustc", "--edition=2024", "-Awarnings", directory / "main.rs", "-o", cls.program], check=True)

    def results(self, inputs: list[tuple[int, int]], **variables: str) -> list[list[str]]:
        command = [str(self.program), *(str(number) for pair in inputs for number in pair)]
        output = subprocess.check_output(command, env=os.environ | variables, text=True)
        return [line.split("|") for line in output.splitlines()]

    def test_a_selected_mutant_behaves_as_if_it_were_written_alone(self) -> None:
        for number, change in enumerate(CHANGES):
            with self.subTest(change):
                switched, original, *written = zip(*self.results(INPUTS, DETCD_MUTANT=str(number)), strict=True)
                self.assertEqual(switched, written[number])
                self.assertNotEqual(switched, original)

    def test_an_unmutated_run_is_unchanged_and_records_each_mutant_that_would_differ(self) -> None:
        for a, b in INPUTS:
            log = self.program.with_name(f"reached-{a}-{b}")
            [[switched, original, *written]] = self.results([(a, b)], DETCD_REACHED=str(log))
            reached = set(map(int, log.read_text().split()))
            self.assertEqual(switched, original)
            self.assertLessEqual({number for number in MUTANTS if written[number] != original}, reached)
            self.assertEqual(0 in reached, a == b, "`<=` for `<` matters only for equal operands")


class Source(unittest.TestCase):
    def test_what_cannot_be_switched_says_why(self) -> None:
        for source, marked, why in [
            ("const A: u8 = 1 + 2;", "«+»", rewrite.CONSTANT),
            ("const fn f() -> u8 { 1 + 2 }", "«+»", rewrite.CONSTANT),
            ("fn f() { let a = [0; 1 + 2]; }", "«+»", rewrite.CONSTANT),
            ("fn f() { if let Some(a) = b && a {} }", "«&&»", rewrite.INVALID),
        ]:
            with self.subTest(source), self.assertRaisesRegex(rewrite.Unswitchable, why):
                code = source.encode()
                rewrite.wrapper(code, syntax.parse(code), mutant(source, "BinaryOperator", marked, "-"), 0)

    def test_a_compiler_error_is_blamed_on_the_mutant_that_wrote_the_code(self) -> None:
        source, placed = rewrite.rewrite(SOURCE.encode(), MUTANTS)
        for text, number in [(b"a + b * 2", 8), (b"a - b + 2", 9), (b"empty()", 18), (b"0..a", 19), (b"format", None)]:
            span = {"file_name": "a.rs", "byte_start": source.index(text), "is_primary": True}
            in_macro = {"file_name": "std.rs", "byte_start": 0, "is_primary": True, "expansion": {"span": span}}
            self.assertEqual(mutated.blame({"spans": [in_macro]}, {"a.rs": placed}), number, text)
