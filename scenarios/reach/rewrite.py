"""Rewrites a Rust file so that it contains many mutants, each behind a switch of switch.rs.in.

The original code stays in place, and each mutant wraps a part of it. Only one mutant is selected at a time, so the
mutated branch of a wrapper needs no other switches.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass

from tree_sitter import Node

from reach import syntax
from reach.listing import Mutant

CONSTANT = "is evaluated at compile time"
INVALID = "does not compile"
UNKNOWN = "has a form that the rewriter does not know"


class Unswitchable(Exception):
    """A mutant cannot be put behind a switch. The argument is `CONSTANT`, `INVALID` or `UNKNOWN`."""


@dataclass(frozen=True)
class Wrapper:
    """Text to put around the bytes from `start` to `end`."""

    start: int
    end: int
    before: str
    after: str
    # Replaces the mutant's operator, if there is any. Such a wrapper has to be the innermost one of its expression.
    between: str | None = None


@dataclass(frozen=True)
class Placed:
    """Where a mutant is in the rewritten file: the ranges of bytes that it has added, in order."""

    pieces: list[range]

    @property
    def whole(self) -> range:
        """The wrapper and the original code within it."""
        return range(self.pieces[0].start, self.pieces[-1].stop)


def _is_constant(node: Node) -> bool:
    for outer in syntax.ancestors(node):
        if outer.type in ("const_item", "static_item", "const_block", "enum_variant", "array_type", "type_arguments"):
            return True
        if outer.type == "array_expression" and outer.child_by_field_name("length") == node:
            return True
        if outer.type == "function_item":
            return any(one.type == "function_modifiers" and "const" in syntax.text(one) for one in outer.children)
        node = outer
    return True


def _enclosing(node: Node, *types: str) -> Node:
    for outer in (node, *syntax.ancestors(node)):
        if outer.type in types:
            return outer
    raise Unswitchable(UNKNOWN)


def _either(source: bytes, site: Node, mutant: Mutant, number: int) -> Wrapper:
    """Chooses between a mutated copy of the expression `site` and the original."""
    head, tail = source[site.start_byte : mutant.start].decode(), source[mutant.end : site.end_byte].decode()
    before = f"(if crate::switch::is_on({number}) {{ {head}{mutant.replacement}{tail} }} else {{ "
    return Wrapper(site.start_byte, site.end_byte, before, " })")


def _function_value(node: Node, mutant: Mutant, number: int) -> Wrapper:
    function = _enclosing(node, "function_item")
    # A body may consist of a nested function alone.
    while syntax.field(function, "body").start_byte >= mutant.start:
        function = _enclosing(next(syntax.ancestors(function)), "function_item")
    body, result = syntax.field(function, "body"), function.child_by_field_name("return_type")
    switch, value = f"{{ if crate::switch::is_on({number})", mutant.replacement
    if result is not None and syntax.text(result).startswith("impl ") and "Iterator" in syntax.text(result):
        before = f"{switch} {{ crate::switch::Either::Mutated({value}) }} else {{ crate::switch::Either::Original("
        return Wrapper(body.start_byte, body.end_byte, before, ") } }")
    return Wrapper(body.start_byte, body.end_byte, f"{switch} {{ return {value}; }} ", " }")


def _operator(source: bytes, token: Node, mutant: Mutant, number: int, is_plain: bool) -> Wrapper:
    site = next(syntax.ancestors(token))
    if site.type == "let_chain":
        raise Unswitchable(INVALID)
    if site.type not in ("binary_expression", "compound_assignment_expr", "unary_expression"):
        raise Unswitchable(UNKNOWN)
    if is_boundary(mutant) and not is_plain:
        arm = f"(l, r) => if *l == *r {{ crate::switch::is_on({number}) }} else {{ *l {syntax.text(token)} *r }}"
        return Wrapper(site.start_byte, site.end_byte, "(match (&(", f")) {{ {arm} }})", between="), &(")
    # The new operator may have another precedence, and regroup the operators around it.
    while mutant.genre == "BinaryOperator" and site.parent is not None and site.parent.type == "binary_expression":
        site = site.parent
    return _either(source, site, mutant, number)


def is_boundary(mutant: Mutant) -> bool:
    """Returns whether the mutant turns `<` into `<=` or `>` into `>=`, which matters only for equal operands."""
    return mutant.genre == "BinaryOperator" and mutant.replacement in ("<=", ">=")


def wrapper(source: bytes, root: Node, mutant: Mutant, number: int, is_plain: bool = False) -> Wrapper:
    """Returns the wrapper of one mutant. With `is_plain`, it borrows no operands. Raises `Unswitchable`."""
    node = root.descendant_for_byte_range(mutant.start, mutant.end)
    assert node is not None
    if _is_constant(node):
        raise Unswitchable(CONSTANT)
    is_on, is_selected = f"crate::switch::is_on({number})", f"crate::switch::is_selected({number})"
    match mutant.genre:
        case "FnValue":
            return _function_value(node, mutant, number)
        case "BinaryOperator" | "UnaryOperator":
            return _operator(source, node, mutant, number, is_plain)
        case "StructField":
            return _either(source, _enclosing(node, "struct_expression"), mutant, number)
        case "MatchArm":
            pattern = syntax.field(_enclosing(node, "match_arm"), "pattern")
            return Wrapper(pattern.start_byte, pattern.end_byte, "", f" if !{is_on}")
        case "MatchArmGuard" if node.type in ("let_condition", "let_chain"):
            # The arm would lose the variables that the guard binds.
            raise Unswitchable(INVALID)
        case "MatchArmGuard" if mutant.replacement == "true":
            return Wrapper(mutant.start, mutant.end, f"({is_selected} || (", f") || {is_on})")
        case "MatchArmGuard":
            return Wrapper(mutant.start, mutant.end, f"(!{is_selected} && (", f") && !{is_on})")
    raise Unswitchable(UNKNOWN)


def rewrite(
    source: bytes, mutants: Mapping[int, Mutant], plain: Container[int] = frozenset()
) -> tuple[bytes, dict[int, Placed]]:
    """Returns `source` with all `mutants`, and where each of them is. Their keys are the numbers of their switches."""
    root = syntax.parse(source)
    wrappers = {number: wrapper(source, root, mutant, number, number in plain) for number, mutant in mutants.items()}

    def outermost_first(number: int) -> tuple[int, int, bool]:
        return wrappers[number].start, -wrappers[number].end, wrappers[number].between is not None

    # At one offset, wrappers close from the inside out, then an operator is replaced, then wrappers open.
    edits = []
    for depth, number in enumerate(sorted(wrappers, key=outermost_first)):
        one, mutant = wrappers[number], mutants[number]
        edits += [
            (one.start, 2, depth, one.start, one.before, number),
            (one.end, 0, -depth, one.end, one.after, number),
        ]
        if one.between is not None:
            edits.append((mutant.start, 1, depth, mutant.end, one.between, number))
    result, done = bytearray(), 0
    placed = {number: Placed([]) for number in mutants}
    for start, _, _, end, text, number in sorted(edits):
        result += source[done:start]
        placed[number].pieces.append(range(len(result), len(result) + len(text.encode())))
        result += text.encode()
        done = end
    return bytes(result + source[done:]), placed
