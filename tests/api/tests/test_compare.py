"""Runs the comparison on pairs of small crates, through the real rustdoc."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def document(source: str, directory: Path) -> None:
    """Writes the JSON of the crate `a`. What follows a `---` is the crate `b`, on which `a` depends."""
    a, _, b = source.partition("---")
    rustdoc, options = ROOT / "api/rustdoc", ["-", "--edition=2024", "--crate-type=lib", "-Awarnings"]
    commands = []
    if b:
        commands.append((b, ["rustc", *options, "--crate-name=b", "--emit=metadata", "--out-dir", directory]))
        commands.append((b, [rustdoc, *options, "--crate-name=b", "-o", directory]))
        options.append(f"--extern=b={directory}/libb.rmeta")
    commands.append((a, [rustdoc, *options, "--crate-name=a", "-o", directory]))
    for text, command in commands:
        subprocess.run(list(map(str, command)), input=text, text=True, cwd=ROOT, check=True)


def compare(released: str, current: str, names: str = "") -> subprocess.CompletedProcess[str]:
    with tempfile.TemporaryDirectory() as temporary:
        old, new, listed = (Path(temporary, name) for name in ("old", "new", "listed.txt"))
        document(released, old)
        document(current, new)
        listed.write_text(names)
        command = [sys.executable, "-m", "api", str(old), str(new), *(["--listed", str(listed)] if names else [])]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


class Changes(unittest.TestCase):
    def expect(self, released: str, current: str, *breaks: str, names: str = "") -> None:
        result = compare(released, current, names)
        found = [line for line in result.stdout.splitlines()[:-1] if not line.startswith(" ")]
        self.assertEqual((result.stderr, found, result.returncode), ("", sorted(breaks), int(bool(breaks))))

    def test_an_added_argument_is_shown_with_both_signatures(self) -> None:
        source = "pub struct Node; impl Node { pub fn open(id: u64%s) -> Self { Node } }"
        result = compare(source % "", source % ", key: &str")
        message = "a::Node::open: changed\n    was fn(u64) -> Node\n    now fn(u64, &str) -> Node\n"
        self.assertEqual(
            (result.returncode, result.stdout), (1, message + "2 released items compared, 2 documented, 1 breaks\n")
        )

    def test_any_change_of_a_signature_breaks(self) -> None:
        pairs = [
            ("fn f(x: u32)", "fn f(x: u64)"),
            ("fn f(x: u8, y: i8)", "fn f(y: i8, x: u8)"),
            ("fn f() -> Option<u8>", "fn f() -> Option<i8>"),
            ("fn f(x: &[u8])", "fn f(x: &mut [u8])"),
            ("fn f(x: &str)", "fn f(x: &'static str)"),
            ("fn f(x: [u8; 1])", "fn f(x: [u8; 2])"),
            ("fn f(x: (u8,))", "fn f(x: u8)"),
            ("fn f(x: fn(u8))", "fn f(x: fn(i8))"),
            ("fn f(x: &dyn Fn(u8))", "fn f(x: &dyn Fn(u8) -> u8)"),
            ("fn f(x: impl Iterator<Item = u8>)", "fn f(x: impl Iterator<Item = i8>)"),
            ("fn f<T>(x: T)", "fn f<T>(x: T) where T: Send"),
            ("fn f(x: std::fmt::Error)", "fn f(x: std::io::Error)"),
            ("fn f()", "async fn f()"),
            ("fn f()", "unsafe fn f()"),
        ]
        old, new = (
            "".join(f"pub mod m{at} {{ pub {pair[side]} {{ loop {{}} }} }}" for at, pair in enumerate(pairs))
            for side in (0, 1)
        )
        self.expect(old, new, *(f"a::m{at}::f: changed" for at in range(len(pairs))))

    def test_another_spelling_of_a_signature_passes(self) -> None:
        self.expect(
            """pub struct S; impl S {
                pub fn f<'a, T: Send + Clone>(&'a self, x: T) -> Result<Self, u8> { loop {} } }
            pub const C: &'static str = "1"; pub const ALL: [u8; 1] = [1];""",
            """pub struct S; pub type R<T, E = u8> = Result<T, E>; impl S {
                pub const fn f<U>(&self, y: U) -> R<S> where U: Clone, U: Send { loop {} } }
            pub const C: &str = "2"; pub const ALL: [u8; 2] = [1, 2];""",
        )

    def test_whatever_is_removed_breaks(self) -> None:
        self.expect(
            """#[derive(Clone)] pub struct S { pub x: u8, y: u8 } impl S { pub fn m() {} pub const fn c() {} }
            pub enum E { A, B } pub fn f() {} pub const C: u8 = 0;""",
            "pub struct S { x: u8, y: *const u8 } impl S { fn m() {} pub fn c() {} } pub enum E { A }",
            *(f"a::{path}: removed" for path in ("S.x", "S::m", "S::c as a const fn", "E::B", "f", "C")),
            *(f"a::S: impl {name} for S: removed" for name in ("Clone", "Send", "Sync")),
        )

    def test_the_types_of_fields_and_aliases_are_compared(self) -> None:
        source = "pub type T = %s; pub struct S { pub x: T } pub enum E { A(T), B { y: T } }"
        self.expect(source % "u8", source % "i8", *(f"a::{it}: changed" for it in ("T", "S.x", "E::A.0", "E::B.y")))

    def test_moves_and_renames_pass_if_the_old_paths_remain(self) -> None:
        old = "pub mod m { pub struct S { pub x: u8 } pub fn f(s: S) {} }"
        for new in [
            "mod p { pub struct S { pub x: u8 } pub fn f(s: S) {} } pub mod m { pub use crate::p::*; }",
            "pub mod n { pub struct S { pub x: u8 } pub fn f(s: S) {} } #[doc(hidden)] pub use n as m;",
            "pub struct N { pub x: u8 } pub fn g(s: N) {} pub mod m { pub use crate::g as f; pub type S = crate::N; }",
            "pub use b::m; --- pub mod m { pub use crate::p::*; } mod p { pub struct S { pub x: u8 } pub fn f(s: S) {} }",
        ]:
            with self.subTest(new):
                self.expect(old, new)

    def test_a_move_hides_no_change(self) -> None:
        self.expect("pub fn f() {}", "pub use b::g as f; --- pub fn g(x: u8) {}", "a::f: changed")
        self.expect("pub fn f() {}", "pub mod m { pub fn f() {} }", "a::f: removed")
        self.expect("pub struct Id(pub u8);", "pub struct N(pub u8); pub type Id = N;", "a::Id: removed")

    def test_a_former_name_must_stay_although_it_is_hidden(self) -> None:
        old = "pub fn f() {} #[doc(hidden)] pub use f as g;"
        self.expect(old, "pub fn f() {}", "a::g: removed")
        self.expect(old, "pub fn f() {} pub fn g(x: u8) {}", "a::g: now another item than under its other paths")

    def test_hidden_items_may_change(self) -> None:
        source = """#[doc(hidden)] pub mod m { pub fn f(x: %s) {} pub struct Seen { pub x: %s } }
            pub struct S; impl S { #[doc(hidden)] pub fn h(x: %s) {} pub fn g(x: m::Seen) {} }"""
        self.expect(source.replace("%s", "u8"), source.replace("%s", "i8"))

    def test_a_hidden_type_in_a_signature_keeps_its_path_and_its_traits(self) -> None:
        self.expect(
            "#[doc(hidden)] #[derive(Clone)] pub struct H {} pub fn f(x: H) {}",
            "#[doc(hidden)] pub struct H {} pub fn f(x: H) {}",
            "a::H: impl Clone for H: removed",
        )
        source = "#[doc(hidden)] pub mod M { pub struct H {} } pub fn f(x: M::H) {}"
        self.expect(source.replace("M", "m"), source.replace("M", "n"), "a::m::H: removed")

    def test_a_type_without_a_public_path_is_followed_by_its_name(self) -> None:
        source = "mod M { pub struct U { pub x: %s } } pub fn f() -> M::U { loop {} }"
        self.expect(source.replace("M", "m") % "u8", source.replace("M", "n") % "i8", "a::m::U.x: changed")

    def test_exactly_the_listed_items_are_documented(self) -> None:
        source = "pub mod m { pub fn f() {} pub fn g() {} } pub use m::f; #[doc(hidden)] pub fn h() {}"
        self.expect("", source, names="# why\n\na::m *\n")
        self.expect(
            "", source, "a::h: listed, but not documented", "a::m::g: documented, but not listed", names="a f h"
        )

    def test_hiding_excuses_no_break(self) -> None:
        self.expect(
            "pub mod m { pub fn f() {} }", "#[doc(hidden)] pub mod m { pub fn f(x: u8) {} }", "a::m::f: changed"
        )
        hidden = ": hidden, so that later breaks would go unnoticed"
        source = "%s pub struct H {} pub fn f(x: H) {}"
        self.expect(source % "", source % "#[doc(hidden)]")
        source = "pub struct S; impl S { %s pub fn f() {} }"
        self.expect(source % "", source % "#[doc(hidden)]", "a::S::f" + hidden)

    def test_an_enum_may_gain_variants_but_a_variant_no_fields(self) -> None:
        self.expect(
            "pub enum E { A { x: u8 }, #[non_exhaustive] B { x: u8 }, C }",
            "pub enum E { A { x: u8, y: u8 }, #[non_exhaustive] B { x: u8, y: u8 }, C {}, D { z: u8 } }",
            "a::E::A.y: added, and existing code must name it",
            "a::E::C: changed",
        )

    def test_a_struct_may_gain_fields_unless_users_need_its_literal(self) -> None:
        source = """#[derive(Default)] pub struct D { %s } pub struct Made { %s pub member: Member }
            pub struct Member { %s } pub struct Out { %s }
            impl Made { pub fn new() -> Self { loop {} } pub fn member(&self) -> Member { loop {} } }
            pub fn f(d: D, made: Made) -> Out { loop {} }"""
        old = source.replace("%s", "")
        added = "a::Member.x: added to a struct that users can create only as a literal"
        self.expect(old, source.replace("%s", "pub x: u8,"), added)
        closed = (f"a::{name}: can no longer be written as a literal" for name in ("D", "Made", "Member"))
        self.expect(old, source.replace("%s", "x: u8,"), *closed)

    def test_a_trait_may_gain_only_methods_with_defaults(self) -> None:
        self.expect(
            "pub trait T { fn a(&self) {} } impl T for u8 {} pub trait U {}",
            "pub trait T { fn a(&self); fn b(); fn c(&self) {} } pub trait U: Send {}",
            "a::T as a trait object: removed",
            "a::T::a, its default: removed",
            "a::T::b: added, and existing code must name it",
            "a::T: impl T for u8: removed",
            "a::U: changed",
        )
