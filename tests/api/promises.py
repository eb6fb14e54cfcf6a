"""Lists what an item promises to its users: its signature, fields, variants, methods and trait implementations."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from api.crates import Crates, Item
from api.signatures import Writer, listed

# Of the traits that the compiler implements, those that users depend on.
AUTO_TRAITS = ("core::marker::Send", "core::marker::Sync")
# `derive` implements these, and users cannot name them.
UNSTABLE_TRAITS = ("::StructuralPartialEq", "::TrivialClone")
# A struct with one of these can be created without naming all of its fields.
CONSTRUCTING_TRAITS = ("core::default::Default", "clap_builder::derive::FromArgMatches")
# How the label of a trait implementation starts.
IMPL = ": impl"
# rustdoc omits these for a hidden type.
AUTO_IMPLS = tuple(f"{IMPL} {trait} " for trait in AUTO_TRAITS)


@dataclass
class Promise:
    """One thing that a user's program may rely on."""

    text: str
    # The keys of our items in the text.
    mentions: set[str] = field(default_factory=set)
    is_hidden: bool = False
    # Whether every implementation, literal or pattern must name it, so that it cannot be added either.
    is_required: bool = False


class Promises:
    """The promises of one item, by their label: the text that follows the item's path in a message."""

    def __init__(self, crates: Crates, renamed: Mapping[str, str], key: str) -> None:
        self.key = key
        self.by_label: dict[str, Promise] = {}
        # The keys of the types that a user passes to it, that it consists of, and that it creates from scratch.
        self.takes: set[str] = set()
        self.contains: set[str] = set()
        self.creates: set[str] = set()
        self.is_literal = self.is_opaque = False
        if item := crates.items.get(key):
            self._item(Writer(crates, renamed, item), item)
        else:
            self.by_label[""] = Promise(key)

    def make_opaque(self) -> None:
        """Keeps only the type itself and its traits, except the auto traits."""
        kept = [
            label
            for label in self.by_label
            if not label or (label.startswith(IMPL) and not label.startswith(AUTO_IMPLS))
        ]
        self.by_label = {label: self.by_label[label] for label in kept}
        self.takes, self.contains, self.creates, self.is_opaque = set(), set(), set(), True

    def _item(self, writer: Writer, item: Item) -> None:
        if item.kind not in ("struct", "enum", "trait"):
            return self._member("", writer, item)
        header = item.kind + writer.generics(item.inner["generics"])
        if item.kind == "trait":
            self.by_label[""] = Promise(listed([header, writer.bounds(item.inner["bounds"])], ": "), writer.mentions)
            return self._trait(writer, item)
        self.by_label[""] = Promise(header, writer.mentions)
        writer.parameters["Self"] = writer.path({"id": item.json["id"], "args": None})
        if item.kind == "struct":
            self.is_literal = item.fields()[1]
            self._fields("", writer, item, "plain" not in item.inner["kind"])
        for variant in item.children(item.inner.get("variants", [])):
            self._member(f"::{variant.json['name']}", writer, variant)
        for implementation in item.children(item.inner["impls"]):
            self._implementation(Writer(writer.crates, writer.renamed, item), implementation)

    def _trait(self, writer: Writer, item: Item) -> None:
        if item.inner["is_dyn_compatible"]:
            self.by_label[" as a trait object"] = Promise("")
        for member in item.children(item.inner["items"]):
            label = f"::{member.json['name']}"
            self._member(label, writer, member)
            self.takes |= self.by_label[label].mentions
            if member.inner[{"function": "has_body", "assoc_type": "type", "assoc_const": "value"}[member.kind]]:
                self.by_label[f"{label}, its default"] = Promise("", is_hidden=member.is_hidden)
            else:
                self.by_label[label].is_required = True
        for implementation in item.children(item.inner["implementations"]):
            self._implementation(Writer(writer.crates, writer.renamed, item), implementation)

    def _fields(self, label: str, writer: Writer, item: Item, are_required: bool) -> None:
        fields, is_literal = item.fields()
        for one in fields:
            self._member(f"{label}.{one.json['name']}", writer, one)
            promise = self.by_label[f"{label}.{one.json['name']}"]
            promise.is_required = is_literal and are_required
            promise.is_hidden |= bool(label) and item.is_hidden
            self.contains |= promise.mentions

    def _implementation(self, writer: Writer, item: Item) -> None:
        if item.inner["blanket_impl"] or item.inner["is_negative"]:
            return
        generics = writer.generics(item.inner["generics"])
        writer.parameters["Self"] = writer.type(item.inner["for"])
        members = item.children(item.inner["items"])
        if not item.inner["trait"]:
            for member in members:
                self._member(f"::{member.json['name']}", writer, member, generics and f"impl{generics} ")
            return
        trait = writer.path(item.inner["trait"])
        if (item.inner["is_synthetic"] and trait not in AUTO_TRAITS) or trait.endswith(UNSTABLE_TRAITS):
            return
        if trait in CONSTRUCTING_TRAITS:
            self.creates.add(self.key)
        types = [f"{it.json['name']} = {writer.type(it.inner['type'])}" for it in members if it.kind == "assoc_type"]
        text = listed([generics, *sorted(types)])
        self.by_label[f"{IMPL} {trait} for {writer.parameters['Self']}"] = Promise(text, writer.mentions)

    def _member(self, label: str, outer: Writer, item: Item, prefix: str = "") -> None:
        writer, inner = outer.nested(), item.inner
        match item.kind:
            case "function":
                text = writer.function(inner)
                self._function(label, writer, item)
            case "struct_field":
                text = writer.type(inner)
            case "constant" | "assoc_const" | "static":
                text = f"{item.kind}: {writer.type(inner['type'])}".replace("'static ", "")
                # The length of a table, such as one of all variants, is part of its value.
                text = re.sub(r"; [^;]+\]$", "; _]", text)
            case "type_alias":
                text = f"type{writer.generics(inner['generics'])} = {writer.type(inner['type'])}"
            case "assoc_type":
                text = f"type{writer.generics(inner['generics'])}: {writer.bounds(inner['bounds'])}"
            case "variant":
                shape = "unit" if inner["kind"] == "plain" else next(iter(inner["kind"]))
                text = f"{'non-exhaustive ' * (not item.is_exhaustive)}{shape} variant"
                self._fields(label, writer, item, True)
            case _:
                text = item.kind
        self.by_label[label] = Promise(prefix + text, writer.mentions, bool(label) and item.is_hidden)

    def _function(self, label: str, writer: Writer, item: Item) -> None:
        if item.inner["header"]["is_const"]:
            self.by_label[f"{label} as a const fn"] = Promise("", is_hidden=bool(label) and item.is_hidden)
        inputs, output = writer.nested(), writer.nested()
        has_self = False
        for name, node in item.inner["sig"]["inputs"]:
            has_self |= name == "self"
            inputs.type(node)
        self.takes |= inputs.mentions
        # A method that returns a struct, such as a getter, is no way to create one.
        if not has_self:
            output.parameters.pop("Self", None)
            if "Self" in output.type(item.inner["sig"]["output"]):
                self.creates.add(self.key)
            self.creates |= output.mentions
