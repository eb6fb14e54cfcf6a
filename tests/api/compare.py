"""Finds the changes that break a program which was written against the release."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping

from api.crates import Crates
from api.promises import AUTO_IMPLS, IMPL, Promises

HIDDEN = ": hidden, so that later breaks would go unnoticed"


def closure(start: Iterable[str], neighbours: Callable[[str], Iterable[str]]) -> set[str]:
    found, pending = set(), list(start)
    while pending:
        if (key := pending.pop()) not in found:
            found.add(key)
            pending.extend(neighbours(key))
    return found


def covered_items(crates: Crates, renamed: Mapping[str, str]) -> dict[str, Promises]:
    """Returns the items that the documentation shows, and the types that their signatures and fields lead to.

    If such a type is hidden, users can pass it on, but its fields, variants and methods are not for them.
    """
    covered = {}
    shown = {crates.names[name] for name in crates.visible}
    hidden = set(crates.names.values()) - shown

    def mentions(key: str) -> Iterator[str]:
        covered[key] = Promises(crates, renamed, key)
        if key in hidden:
            covered[key].make_opaque()
        for label, promise in covered[key].by_label.items():
            if not promise.is_hidden and not label.startswith(IMPL):
                yield from promise.mentions

    closure(shown, mentions)
    return covered


def successors(released: Crates, current: Crates) -> dict[str, str]:
    """Maps the key of each released item to that of the current item which has its path, wherever it has moved."""
    # If the paths of an item have parted, a visible one decides.
    names = sorted(released.names.keys() & current.names.keys(), key=lambda name: (name in released.visible, name))
    found = {released.names[name]: current.names[name] for name in names}
    # A type that appears in a signature need not have a public path. It is recognized by its name.
    by_name = defaultdict(list)
    for key in current.items.keys() - found.values():
        by_name[short(key)].append(key)
    for key in released.items.keys() - found.keys():
        if key in current.items or len(by_name[short(key)]) == 1:
            found[key] = key if key in current.items else by_name[short(key)][0]
    return found


def short(text: str) -> str:
    """Removes the modules from all paths."""
    return re.sub(r"\b(?:[a-z_][a-z_0-9]*::)+", "", text)


class Comparison:
    """The covered items of the release, each against its successor, which may be hidden by now."""

    def __init__(self, released: Crates, current: Crates) -> None:
        self.released, self.current = released, current
        self.successors = successors(released, current)
        self.covered = covered_items(released, self.successors)
        self.still_shown = {current.names[name] for name in current.visible}
        # Structs that have become hidden instances of a generic type. rustdoc lists no members or implementations for
        # them, so `tests/api/uses.rs` uses the released ones.
        self.instances = {
            old
            for old, new in self.successors.items()
            if old.startswith("struct ") and new.startswith("type_alias ") and new not in self.still_shown
        }
        # The types that a user has to create, and those for which there is another way than a literal.
        taken = (key for item in self.covered.values() for key in item.takes)
        self.inputs = closure(taken, lambda key: self.covered[key].contains if key in self.covered else ())
        self.creatable = {key for item in self.covered.values() for key in item.creates}

    def breaks(self) -> list[str]:
        """Returns one message for each break, in the order of the paths."""
        found, paths = set(), defaultdict(list)
        for name, key in self.released.names.items():
            # Hidden paths of a covered item are its former names. A module is covered only by its visible paths.
            if name in self.released.visible or (key in self.covered and not key.startswith("module ")):
                paths[key].append(name)
                if name not in self.current.names:
                    found.add(f"{name.path}: removed")
                elif self.current.names[name] != self.successors[key]:
                    found.add(f"{name.path}: now another item than under its other paths")
        for key, released in self.covered.items():
            if key in self.successors and not key.startswith("module "):
                shown = [name.path for name in paths[key] if name in self.released.visible]
                path = min(shown or [key.split()[1]], key=lambda path: (len(path), path))
                found.update(path + change for change in self._changes(released))
        return sorted(found)

    def _changes(self, released: Promises) -> Iterator[str]:
        current = Promises(self.current, {}, self.successors[released.key])
        is_hidden = current.key not in self.still_shown
        if released.key in self.instances:
            return
        for label, before in released.by_label.items():
            if is_hidden and label.startswith(AUTO_IMPLS):
                continue
            if label.startswith(IMPL) and before.mentions & self.instances:
                continue
            if before.is_hidden or not before.mentions <= self.covered.keys():
                continue
            if (after := current.by_label.get(label)) is None:
                yield f"{short(label)}: removed"
            elif after.is_hidden:
                yield short(label) + HIDDEN
            elif after.text != before.text:
                is_clear = short(before.text) != short(after.text)
                was, now = (short(text) if is_clear else text for text in (before.text, after.text))
                yield f"{short(label)}: changed\n    was {was}\n    now {now}"
        if released.is_opaque:
            return
        is_written = released.is_literal and released.key in self.inputs
        if is_written and not current.is_literal:
            yield ": can no longer be written as a literal"
        for label in current.by_label.keys() - released.by_label.keys():
            variant = label.partition(".")[0] if "." in label else ""
            if current.by_label[label].is_required and variant in released.by_label:
                yield f"{label}: added, and existing code must name it"
            elif label.startswith(".") and is_written and released.key not in self.creatable:
                yield f"{label}: added to a struct that users can create only as a literal"
