"""Loads rustdoc's JSON of several crates, and finds each path by which a user can name an item."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

Json = Any

# That of the toolchain in rust-toolchain.toml. rustdoc-json-types/lib.rs in Rust's repository defines the format.
FORMAT_VERSION = 61


class Name(NamedTuple):
    """A public path. A module and a function may have the same one, so the namespace is part of it."""

    path: str
    is_value: bool


def is_value(key: str) -> bool:
    return key.split()[0] in ("function", "constant", "static")


@dataclass(frozen=True)
class Item:
    """An entry of a crate's index. The IDs in it are valid only in that crate."""

    crate: Json
    json: Json

    @property
    def kind(self) -> str:
        return str(next(iter(self.json["inner"])))

    @property
    def inner(self) -> Json:
        return self.json["inner"][self.kind]

    @property
    def is_hidden(self) -> bool:
        return {"other": "#[doc(hidden)]"} in self.json["attrs"]

    @property
    def is_exhaustive(self) -> bool:
        return "non_exhaustive" not in self.json["attrs"]

    def children(self, ids: list[int | None]) -> list[Item]:
        """Returns those of the items that are public."""
        index = self.crate["index"]
        return [Item(self.crate, index[str(child)]) for child in ids if str(child) in index]

    def key(self, target: int) -> str:
        """Returns what identifies the item `target` across crates: its kind, and where it is defined."""
        # A private module has no path, but may be the source of a glob import.
        private = {"kind": "module", "path": [self.crate["index"][str(self.crate["root"])]["name"], str(target)]}
        summary = self.crate["paths"].get(str(target), private)
        return f"{summary['kind']} {'::'.join(summary['path'])}"

    def fields(self) -> tuple[list[Item], bool]:
        """Returns the public fields of a struct or variant, and whether a user can write it as a literal."""
        match self.inner["kind"]:
            case {"tuple": ids}:
                return self.children(ids), self.is_exhaustive and None not in ids
            case {"plain": named} | {"struct": named}:
                return self.children(named["fields"]), self.is_exhaustive and not named["has_stripped_fields"]
        return [], self.is_exhaustive


class Crates:
    """The crates of one commit."""

    def __init__(self, directory: Path) -> None:
        self.items: dict[str, Item] = {}
        # The key of the item behind each path, and the paths that the documentation shows.
        self.names: dict[Name, str] = {}
        self.visible: set[Name] = set()
        roots = [self._load(file) for file in sorted(directory.glob("*.json"))]
        if not roots:
            raise SystemExit(f"{directory} has no JSON files")
        for root in roots:
            self._add(root.json["name"], root.key(root.json["id"]), True, ())

    def _load(self, file: Path) -> Item:
        crate = json.loads(file.read_text())
        if crate["format_version"] != FORMAT_VERSION:
            raise SystemExit(
                f"{file} has format {crate['format_version']}; update this file from format {FORMAT_VERSION}"
            )
        for number, entry in crate["index"].items():
            if entry["crate_id"] == 0 and (number in crate["paths"] or "module" in entry["inner"]):
                item = Item(crate, entry)
                self.items[item.key(entry["id"])] = item
        return Item(crate, crate["index"][str(crate["root"])])

    def _add(self, path: str, key: str, is_visible: bool, parents: tuple[str, ...]) -> None:
        item = self.items.get(key)
        is_visible = is_visible and not (item and item.is_hidden)
        names = [Name(path, is_value(key))]
        # A type alias does not stand in for the constructor of a tuple or unit struct.
        if item and item.kind == "struct" and "plain" not in item.inner["kind"] and item.fields()[1]:
            names.append(Name(path, True))
        for name in names:
            self.names[name] = self._behind_alias(key)
            if is_visible:
                self.visible.add(name)
        if item and item.kind == "module" and key not in parents:
            for child, (child_key, is_shown) in self._exports(item, (key,)).items():
                self._add(f"{path}::{child.path}", child_key, is_visible and is_shown, (*parents, key))

    def _exports(self, module: Item, globbed: tuple[str, ...]) -> dict[Name, tuple[str, bool]]:
        """Returns the key of each name in a module or an enum, and whether it is shown."""
        named: dict[Name, tuple[str, bool]] = {}
        from_globs: dict[Name, tuple[str, bool]] = {}
        for child in module.children(module.inner["items" if module.kind == "module" else "variants"]):
            if child.kind in ("impl", "extern_crate") or child.json["visibility"] not in ("public", "default"):
                continue
            target = child.inner if child.kind == "use" else child.json
            key = child.key(target["id"])
            if not target.get("is_glob"):
                named[Name(target["name"], is_value(key))] = (key, not child.is_hidden)
            elif key in self.items and key not in globbed:
                for name, (inner_key, is_shown) in self._exports(self.items[key], (*globbed, key)).items():
                    from_globs[name] = (inner_key, is_shown and not child.is_hidden)
        return from_globs | named

    def _behind_alias(self, key: str) -> str:
        """Follows type aliases that only rename one of our types."""
        item = self.items.get(key)
        if not item or item.kind != "type_alias" or not (path := item.inner["type"].get("resolved_path")):
            return key
        arguments = path["args"]["angle_bracketed"]["args"] if path["args"] else []
        passed = [argument.get("lifetime") or argument.get("type", {}).get("generic") for argument in arguments]
        is_rename = passed == [parameter["name"] for parameter in item.inner["generics"]["params"]]
        return self._behind_alias(item.key(path["id"])) if is_rename and item.key(path["id"]) in self.items else key
