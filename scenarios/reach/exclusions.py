"""Reads exclusions.toml, the list of code that a running member cannot reach."""

import tomllib
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from reach.scratch import Failure


@dataclass(frozen=True)
class Exclusion:
    """The functions that match `function` in the files that match `file`. Both are shell patterns."""

    file: str
    function: str
    reason: str

    def matches(self, file: str, function: str) -> bool:
        """Returns whether this excludes `function` of `file`."""
        return fnmatchcase(file, self.file) and fnmatchcase(function, self.function)

    def __str__(self) -> str:
        return self.file if self.function == "*" else f"{self.file} {self.function}"


def read(path: Path) -> list[Exclusion]:
    """Returns one exclusion for each pattern of the file, so that each of them has to match something."""
    exclusions = []
    for number, entry in enumerate(tomllib.loads(path.read_text()).get("exclude", []), 1):
        if set(entry) != {"code", "reason"} or not entry["reason"].strip() or not isinstance(entry["code"], list):
            raise Failure(f"{path.name}: entry {number} must have the list `code`, a `reason`, and nothing else")
        for pattern in entry["code"]:
            file, _, function = pattern.partition(" ")
            exclusions.append(Exclusion(file, function or "*", entry["reason"]))
    return exclusions
