"""Finds items in Rust source, with tree-sitter."""

from collections.abc import Iterator
from dataclasses import dataclass

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

from reach.scratch import Failure

RUST = Language(tree_sitter_rust.language())


@dataclass(frozen=True)
class Function:
    """A function with a body. Lines count from 1, and both ends are included."""

    name: str
    first_line: int
    last_line: int
    node: Node


def parse(source: bytes) -> Node:
    """Returns the root of the syntax tree."""
    return Parser(RUST).parse(source).root_node


def text(node: Node) -> str:
    """Returns the source of `node`."""
    return (node.text or b"").decode()


def field(node: Node, name: str) -> Node:
    """Returns a child that the grammar requires."""
    child = node.child_by_field_name(name)
    assert child is not None, f"{node.type} has no {name}"
    return child


def descendants(node: Node) -> Iterator[Node]:
    """Yields `node` and everything below it, in source order."""
    stack = [node]
    while stack:
        node = stack.pop()
        yield node
        stack.extend(reversed(node.children))


def ancestors(node: Node) -> Iterator[Node]:
    """Yields the nodes that contain `node`, from the inside out."""
    while node.parent is not None:
        node = node.parent
        yield node


def _owner(node: Node) -> str:
    """Returns `Type::`, `<Type as Trait>::` or `Trait::` for a method, and nothing for a free function."""
    for outer in ancestors(node):
        if outer.type == "trait_item":
            return f"{text(field(outer, 'name'))}::"
        if outer.type == "impl_item":
            owner = text(field(outer, "type")).split("<")[0]
            trait = outer.child_by_field_name("trait")
            return f"<{owner} as {text(trait).split('<')[0].split('::')[-1]}>::" if trait else f"{owner}::"
    return ""


def functions(root: Node) -> list[Function]:
    """Returns all functions. A nested function comes after the one that contains it."""
    return [
        Function(_owner(node) + text(field(node, "name")), node.start_point[0] + 1, node.end_point[0] + 1, node)
        for node in descendants(root)
        if node.type == "function_item"
    ]


def function(source: bytes, name: str, path: str) -> Node:
    """Returns the function `name` of the file `path`, which must exist."""
    for found in functions(parse(source)):
        if found.name == name:
            return found.node
    raise Failure(f"{path} has no function {name}; update scenarios/reach/")
