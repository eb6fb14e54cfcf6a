"""Compares the core's interface with what the probes of probe.rs.in have logged."""

import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from reach import syntax
from reach.scratch import Failure

ENUMS = ("Input", "StreamOp", "DiskError", "HaltReason")
# These two enums are written by macros, from tables with a row for each variant.
TABLES = {
    "Request": ("core/src/contract/requests.rs", r"\w:\s+([A-Z]\w*)\(\w+\s+=>"),
    "Status": ("core/src/contract/status.rs", r"(?m)^\s+([A-Z]\w*)\s+=>\s+[A-Z]\w*,"),
}


@dataclass(frozen=True)
class Usage:
    """The number of variants of an enum, and those that never occurred."""

    variants: int
    unused: list[str]


def _variants(sources: Mapping[str, bytes]) -> dict[str, list[str]]:
    found = {name: re.findall(row, sources.get(path, b"").decode()) for name, (path, row) in TABLES.items()}
    for path in ("core/src/input.rs", "core/src/effect.rs"):
        for node in syntax.descendants(syntax.parse(sources.get(path, b""))):
            if node.type == "enum_item" and (name := syntax.text(syntax.field(node, "name"))) in ENUMS:
                variants = (child for child in syntax.field(node, "body").children if child.type == "enum_variant")
                found[name] = [syntax.text(syntax.field(variant, "name")) for variant in variants]
    return found


def _logged(log: str, kind: str) -> set[str]:
    return {line.removeprefix(f"{kind} ") for line in log.splitlines() if line.startswith(f"{kind} ")}


def usage(sources: Mapping[str, bytes], log: str) -> dict[str, Usage]:
    """Returns the usage of each enum of the interface."""
    variants = _variants(sources)
    result = {}
    for name in (*TABLES, *ENUMS):
        known, used = variants.get(name, []), _logged(log, name)
        if not known or not used <= set(known):
            raise Failure(f"cannot find the variants of {name}; update scenarios/reach/interface.py")
        result[name] = Usage(len(known), [variant for variant in known if variant not in used])
    return result


def _fields(log: str) -> Iterator[tuple[str, str]]:
    for line in _logged(log, "NodeConfig"):
        for name, value in json.loads(line).items():
            is_duration = isinstance(value, dict) and set(value) == {"secs", "nanos"}
            yield name, f"{value['secs'] + value['nanos'] / 1e9:g} s" if is_duration else json.dumps(value)


def constant_fields(log: str) -> dict[str, str]:
    """Returns the fields of `NodeConfig` that had the same value in every node, with that value."""
    values: dict[str, set[str]] = defaultdict(set)
    for name, value in _fields(log):
        values[name].add(value)
    return {name: seen.pop() for name, seen in values.items() if len(seen) == 1}
