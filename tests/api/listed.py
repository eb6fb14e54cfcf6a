"""Compares the documented items with the list of the supported API, and names the released paths in a program."""

from api.crates import Crates


def differences(crates: Crates, text: str) -> list[str]:
    """Returns the documented items that the list lacks, and the entries that are not documented.

    A line of the list has a module and names in it. `*` stands for everything below the module. One path of an item is
    enough.
    """
    rows = [line.split() for line in text.splitlines() if not line.startswith("#")]
    entries = [f"{row[0]}::{name}" for row in rows for name in row[1:]]
    keys = {name: crates.names[name] for name in crates.visible if not crates.names[name].startswith("module ")}
    found = set()
    listed = set()
    for entry in entries:
        names = [it for it in keys if it.path == entry or (entry.endswith("*") and it.path.startswith(entry[:-1]))]
        listed |= {keys[name] for name in names}
        if not names:
            found.add(f"{entry}: listed, but not documented")
    found |= {f"{name.path}: documented, but not listed" for name, key in keys.items() if key not in listed}
    return sorted(found)


def program(released: Crates) -> str:
    """Returns a `use` declaration for each path that a release has documented."""
    return "".join(f"use {path} as _;\n" for path in sorted({name.path for name in released.visible}))
