"""Finds what an old version offered and a new one does not."""

from tests.compat.python_names import OPTIONAL


def lost(old, new, path):
    """Yield what `new` lacks or has changed; additions are compatible."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            if key not in new:
                yield f"{path} {key}: missing"
            elif key == "parameters" and isinstance(value, list):
                yield from signature_changes(value, new[key], path)
            else:
                yield from lost(value, new[key], f"{path} {key}")
    elif old != new:
        yield f"{path}: {old} -> {new}"


def signature_changes(old, new, path):
    """Yield the changes that break a call. Each parameter is (name, kind, default)."""
    unmatched = dict(enumerate(new))
    for index, (name, kind, default) in enumerate(old):
        new_index = find_successor(index, name, kind, unmatched)
        if new_index is None:
            if not name.startswith("_"):
                yield f"{path}: parameter {name} is missing"
            continue
        _, new_kind, new_default = unmatched.pop(new_index)
        if name.startswith("_"):
            continue
        moved = "POSITIONAL" in kind and index != new_index
        if moved or new_kind not in (kind, "POSITIONAL_OR_KEYWORD"):
            yield f"{path}: parameter {name} has moved"
        is_unknown = new_default and OPTIONAL in (default, new_default)
        if default not in (None, new_default) and not is_unknown:
            yield f"{path}: default of {name}: {default} -> {new_default or 'required'}"
    for name, kind, default in unmatched.values():
        if default is None and not kind.startswith("VAR"):
            yield f"{path}: new required parameter {name}"


def find_successor(index, name, kind, candidates):
    """Return the index of the new parameter that receives the argument of an old one, or None."""
    for new_index, (new_name, new_kind, _) in candidates.items():
        if "VAR" in kind + new_kind:
            is_same = kind == new_kind
        elif kind == "POSITIONAL_ONLY":
            # No caller can use its name, but the name shows that it has changed places.
            is_same = name == new_name or (
                index == new_index and name not in (each[0] for each in candidates.values())
            )
        else:
            is_same = name == new_name
        if is_same:
            return new_index
    return None
