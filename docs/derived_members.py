"""A Griffe extension that documents the members that `bkctl.client.wrappers` derives.

The manual is built from the sources without importing them, so it would show `read = waiting(Reader.read)`
as an attribute without a signature or a docstring.
"""

import copy

import griffe

_WRAPPERS = "bkctl.client.wrappers."


class DerivedMembers(griffe.Extension):
    """Replaces each derived member with a blocking copy of its original."""

    def on_class(self, *, cls: griffe.Class, **_: object) -> None:
        for name, member in list(cls.members.items()):
            call = getattr(member, "value", None)
            if isinstance(call, griffe.ExprCall) and call.canonical_path == "staticmethod":
                call = call.arguments[0]
            if isinstance(call, griffe.ExprCall) and call.canonical_path.startswith(_WRAPPERS):
                derived = _derive(cls, call)
                derived.name, derived.lineno, derived.endlineno = name, member.lineno, member.endlineno
                cls.set_member(name, derived)


def _derive(cls: griffe.Class, call: griffe.ExprCall) -> griffe.Object:
    original = cls.modules_collection[call.arguments[0].canonical_path]
    derived = copy.copy(original.final_target if original.is_alias else original)
    derived.aliases = {}
    derived.labels = derived.labels - {"async"}
    derived.docstring = griffe.Docstring(original.docstring.value, parent=derived, parser="google")
    match call.canonical_path.removeprefix(_WRAPPERS):
        case "opening":
            derived.returns = call.arguments[1]
        case "iterating":
            item = original.returns.slice
            derived.returns = griffe.ExprSubscript(griffe.ExprName("Iterator", cls), item)
    return derived
