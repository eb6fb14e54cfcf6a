"""Reads equivalents.toml, the arguments that certain mutants cannot change the behaviour."""

import tomllib
from collections.abc import Iterable
from pathlib import Path

from reach.listing import Mutant
from reach.scratch import Failure


def read(path: Path, mutants: Iterable[Mutant]) -> dict[str, str]:
    """Returns the arguments by the IDs of their mutants. Fails if one is about none of `mutants`."""
    ids = {(mutant.file, mutant.change, mutant.code): mutant.id for mutant in mutants}
    arguments = {}
    for number, entry in enumerate(tomllib.loads(path.read_text()).get("equivalent", []), 1):
        if set(entry) - {"code"} != {"file", "change", "argument"} or not entry["argument"].strip():
            raise Failure(f"{path.name}: entry {number} must have `file`, `change`, `argument`, and may have `code`")
        key = (entry["file"], entry["change"], entry.get("code", ""))
        if key not in ids:
            raise Failure(f"{path.name}: {entry['file']} has no mutant `{entry['change']}` with that code")
        arguments[ids[key]] = entry["argument"]
    return arguments
