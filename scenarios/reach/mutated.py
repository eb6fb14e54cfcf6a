"""Builds one simulator that contains a sample of mutants, leaving out those that do not compile."""

import json
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from reach import rewrite, syntax
from reach.listing import Mutant
from reach.rewrite import Placed
from reach.scratch import HERE, SIMULATOR, Failure, Files, Scratch, say

# For each file, where its mutants are.
Places = dict[str, dict[int, Placed]]


@dataclass
class Sample:
    """The outcome of a draw. Mutants are given by their position in it, which is also the number of their switch."""

    chosen: list[int] = field(default_factory=list)
    # Why each of the others before the last chosen one was dropped, and the compiler's message if there is one.
    dropped: dict[int, tuple[str, str]] = field(default_factory=dict)
    # Those that compile only with `is_plain`.
    plain: list[int] = field(default_factory=list)


def with_mutants(checkout: Files, mutants: Mapping[int, Mutant], plain: Container[int]) -> tuple[Files, Places]:
    """Returns the workspace with `mutants` behind switches."""
    size = f"const MUTANTS: usize = {max(mutants, default=0) + 1};\n".encode()
    files = checkout | {"core/src/switch.rs": (HERE / "switch.rs.in").read_bytes() + size}
    files["core/src/lib.rs"] = b"#![allow(warnings)] " + files["core/src/lib.rs"] + b"mod switch;\n"
    by_file: dict[str, dict[int, Mutant]] = defaultdict(dict)
    for number, mutant in mutants.items():
        by_file[mutant.file][number] = mutant
    places = {}
    for file, its_mutants in by_file.items():
        files[file], places[file] = rewrite.rewrite(files[file], its_mutants, plain)
    return files, places


def _spans(error: Mapping[str, Any]) -> Iterator[tuple[str, int]]:
    """Yields the files and offsets that an error points at, the primary ones first, and the calls of their macros."""
    for span in sorted(error["spans"], key=lambda span: not span["is_primary"]):
        while span:
            yield span["file_name"], span["byte_start"]
            span = (span.get("expansion") or {}).get("span")


def blame(error: Mapping[str, Any], places: Places) -> int | None:
    """Returns the mutant in whose own text a compiler error lies, else the innermost one around it."""
    spans = [(offset, places.get(file, {})) for file, offset in _spans(error)]
    for offset, placed in spans:
        for number, place in placed.items():
            if any(offset in piece for piece in place.pieces):
                return number
    for offset, placed in spans:
        if around := [(len(place.whole), number) for number, place in placed.items() if offset in place.whole]:
            return min(around)[1]
    return None


def _neighbour(error: Mapping[str, Any], files: Files, places: Places) -> int | None:
    """Returns the mutant nearest to an error within its function."""
    for file, offset in _spans(error):
        for function in syntax.functions(syntax.parse(files[file])) if file in places else []:
            extent = range(function.node.start_byte, function.node.end_byte)
            starts = [(place.whole.start, number) for number, place in places[file].items()]
            if offset in extent and (near := [(abs(at - offset), number) for at, number in starts if at in extent]):
                return min(near)[1]
    return None


def _check(scratch: Scratch, files: Files, places: Places) -> dict[int, str]:
    """Returns the mutants that do not compile, each with its first error."""
    scratch.write(files)
    done = scratch.cargo("check", "--quiet", "--message-format=json", *SIMULATOR)
    messages = (json.loads(line).get("message") for line in done.stdout.splitlines())
    errors = [message for message in messages if message and message["level"] == "error"]
    blamed = [(blame(error, places), error) for error in errors]
    # An error outside all mutants is usually a consequence of another, and goes away with it.
    if all(number is None for number, _ in blamed):
        blamed = [(_neighbour(error, files, places), error) for error in errors]
    found = {number: error["message"] for number, error in reversed(blamed) if number is not None}
    if done.returncode != 0 and not found:
        raise Failure(
            "cargo check failed, and no mutant explains it\n" + "".join(one["rendered"] for one in errors[:3])
        )
    return found


def choose(scratch: Scratch, checkout: Files, drawn: list[Mutant], count: int) -> Sample:
    """Returns the first `count` mutants of `drawn` that compile, or all that do if there are fewer."""
    dropped: dict[int, tuple[str, str]] = {}
    plain: set[int] = set()
    roots = {file: syntax.parse(checkout[file]) for file in {mutant.file for mutant in drawn}}
    for number, mutant in enumerate(drawn):
        try:
            rewrite.wrapper(checkout[mutant.file], roots[mutant.file], mutant, number)
        except rewrite.Unswitchable as why:
            dropped[number] = (str(why), "")
    end = 0
    while True:
        left = [number for number in range(len(drawn)) if number not in dropped]
        # A check costs the same for few mutants as for many, so spares are checked along with the sample.
        if left[:count] and left[:count][-1] >= end:
            end = left[: 2 * count][-1] + 1
        candidates = {number: drawn[number] for number in left if number < end}
        say(f"checking {len(candidates)} mutants")
        errors = _check(scratch, *with_mutants(checkout, candidates, plain))
        if not errors:
            break
        for number, message in errors.items():
            if rewrite.is_boundary(drawn[number]) and number not in plain:
                plain.add(number)
            else:
                dropped[number] = (rewrite.INVALID, message)
    chosen = left[:count]
    if not chosen:
        raise Failure("no mutant is left to draw")
    return Sample(chosen, {n: why for n, why in sorted(dropped.items()) if n < chosen[-1]}, sorted(plain))


def build(scratch: Scratch, checkout: Files, drawn: list[Mutant], sample: Sample) -> None:
    """Builds `scratch.simulator` with the chosen mutants."""
    files, _ = with_mutants(checkout, {number: drawn[number] for number in sample.chosen}, set(sample.plain))
    scratch.write(files)
    if scratch.cargo("build", *SIMULATOR).returncode != 0:
        raise Failure("the build with the mutants failed")
