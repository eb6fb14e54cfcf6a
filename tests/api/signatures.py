"""Writes types and signatures as text that is equal if a caller cannot tell them apart.

Aliases are expanded, `Self` is spelled out, type parameters are numbered, and bounds are sorted. The names of arguments
and all lifetimes but `'static` are left out.
"""

from collections.abc import Iterable, Mapping

from api.crates import Crates, Item, Json


def listed(texts: Iterable[str], separator: str = ", ") -> str:
    return separator.join(text for text in texts if text)


def static(lifetime: str | None) -> str:
    return "'static" if lifetime == "'static" else ""


class Writer:
    """Writes the types in `item`. `renamed` maps the keys of items to those under which they are written."""

    def __init__(self, crates: Crates, renamed: Mapping[str, str], item: Item) -> None:
        self.crates, self.renamed, self.item = crates, renamed, item
        self.parameters: dict[str, str] = {}
        # The keys of our items that the text has mentioned.
        self.mentions: set[str] = set()

    def nested(self) -> Writer:
        """Returns a writer for a member of the item, which has its type parameters in scope."""
        writer = Writer(self.crates, self.renamed, self.item)
        writer.parameters = dict(self.parameters)
        return writer

    def type(self, node: Json) -> str:
        match node:
            case None:
                return "()"
            case "infer":
                return "_"
            case {"primitive": name}:
                return str(name)
            case {"generic": name}:
                return self.parameters.get(name, str(name))
            case {"resolved_path": path}:
                return self.path(path)
            case {"tuple": types}:
                return f"({listed(map(self.type, types))}{',' * (len(types) == 1)})"
            case {"slice": element}:
                return f"[{self.type(element)}]"
            case {"array": array}:
                return f"[{self.type(array['type'])}; {self.parameters.get(array['len'], array['len'])}]"
            case {"borrowed_ref": to}:
                return "&" + listed([static(to["lifetime"]), "mut" * to["is_mutable"], self.type(to["type"])], " ")
            case {"raw_pointer": to}:
                return f"*{'mut' if to['is_mutable'] else 'const'} {self.type(to['type'])}"
            case {"impl_trait": bounds}:
                return f"impl {self.bounds(bounds)}"
            case {"dyn_trait": dyn}:
                return "dyn " + listed(sorted(self.path(bound["trait"]) for bound in dyn["traits"]), " + ")
            case {"function_pointer": function}:
                return self.function(function)
            case {"qualified_path": path}:
                return f"<{self.type(path['self_type'])}>::{path['name']}{self.arguments(path['args'])}"
        raise ValueError(f"unknown type {node}")

    def path(self, path: Json) -> str:
        key = self.item.key(path["id"])
        target = self.crates.items.get(key)
        if target and target.kind == "type_alias":
            return self._expand(target, path["args"])
        if target:
            self.mentions.add(key)
        return self.renamed.get(key, key).split()[1] + self.arguments(path["args"])

    def _expand(self, alias: Item, arguments: Json) -> str:
        writer = Writer(self.crates, self.renamed, alias)
        writer.mentions = self.mentions
        given = (
            [self.argument(it) for it in arguments["angle_bracketed"]["args"] if "lifetime" not in it]
            if arguments
            else []
        )
        for parameter in alias.inner["generics"]["params"]:
            if "lifetime" not in parameter["kind"]:
                text = given.pop(0) if given else writer.type(parameter["kind"]["type"]["default"])
                writer.parameters[parameter["name"]] = text
        return writer.type(alias.inner["type"])

    def arguments(self, node: Json) -> str:
        match node:
            case {"parenthesized": call}:
                return f"({listed(map(self.type, call['inputs']))}) -> {self.type(call['output'])}"
            case {"angle_bracketed": angle}:
                text = listed(
                    [*map(self.argument, angle["args"]), *sorted(map(self._constraint, angle["constraints"]))]
                )
                return text and f"<{text}>"
        return ""

    def argument(self, node: Json) -> str:
        match node:
            case {"lifetime": lifetime}:
                return static(lifetime)
            case {"const": {"expr": value}} | {"constant": {"expr": value}}:
                return self.parameters.get(value, str(value))
        return self.type(node["type"])

    def _constraint(self, node: Json) -> str:
        if "equality" in node["binding"]:
            return f"{node['name']} = {self.argument(node['binding']['equality'])}"
        return f"{node['name']}: {self.bounds(node['binding']['constraint'])}"

    def bounds(self, nodes: Json) -> str:
        return listed(sorted(map(self._bound, nodes)), " + ")

    def _bound(self, node: Json) -> str:
        if bound := node.get("trait_bound"):
            return ("?" if bound["modifier"] == "maybe" else "") + self.path(bound["trait"])
        return static(node.get("outlives"))

    def generics(self, node: Json) -> str:
        """Brings the type parameters into scope. Returns them with their bounds, inline or not."""
        own = [it for it in node["params"] if "lifetime" not in it["kind"] and not it["name"].startswith("impl ")]
        for parameter in own:
            self.parameters[parameter["name"]] = f"T{len(self.parameters.keys() - {'Self'})}"
        bounds: dict[str, list[Json]] = {}
        for parameter in own:
            bounds[self.parameters[parameter["name"]]] = list(parameter["kind"].get("type", {}).get("bounds", []))
        for predicate in node["where_predicates"]:
            if bound := predicate.get("bound_predicate"):
                bounds.setdefault(self.type(bound["type"]), []).extend(bound["bounds"])
        text = listed(listed([name, self.bounds(nodes)], ": ") for name, nodes in sorted(bounds.items()))
        return text and f"<{text}>"

    def function(self, node: Json) -> str:
        generics = self.generics(node["generics"]) if "generics" in node else ""
        qualifiers = "async " * node["header"]["is_async"] + "unsafe " * node["header"]["is_unsafe"]
        inputs = listed("self: " * (name == "self") + self.type(input) for name, input in node["sig"]["inputs"])
        return f"{qualifiers}fn{generics}({inputs}) -> {self.type(node['sig']['output'])}"
