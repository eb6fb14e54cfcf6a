"""Finds the programs that a release's wheel installs."""

import csv
import functools
import importlib.metadata
from pathlib import Path


@functools.cache
def find_program(name: str) -> str:
    """Returns the path of a program that was installed with this package, or else `name`, for a search of PATH.

    PATH comes last: it lacks a venv that is not activated, and may have another version.
    """
    site = Path(__file__).parent.parent
    for distribution in importlib.metadata.distributions(name="pytest-detcd", path=[str(site)]):
        # Not `distribution.files`, which leaves out files that have moved.
        for row in csv.reader((distribution.read_text("RECORD") or "").splitlines()):
            if not row or Path(row[0]).name != name:
                continue
            # `pip install --target` moves the programs to bin after it has recorded their paths.
            for path in (site / "bin" / name, site / row[0]):
                if path.is_file():
                    return str(path.resolve())
    return name
