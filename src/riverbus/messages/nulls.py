"""Reads null as "not given". Go writes it for an empty list, and Java, PHP and Ruby for any field that is not set."""

from __future__ import annotations

from functools import cache

import msgspec

_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_fields = cache(msgspec.structs.fields)
_NULL = msgspec.Raw(b"null")


def without_optional_nulls(data: bytes, kind: object) -> bytes:
    """Removes the nulls of optional fields from the JSON of a struct, and of the structs that are its fields.

    All other values keep their bytes, because they may be signed. So does a field that takes any JSON.
    """
    if not isinstance(kind, type) or not issubclass(kind, msgspec.Struct) or b"null" not in data:
        return data
    try:
        members = _members(data)
    except msgspec.DecodeError:
        return data  # the struct's own decoder names the fault
    for field in _fields(kind):
        value = members.get(field.encode_name)
        if value is None or field.type is msgspec.Raw:
            continue
        if value == _NULL and not field.required:
            del members[field.encode_name]
        else:
            members[field.encode_name] = msgspec.Raw(without_optional_nulls(bytes(value), field.type))
    return msgspec.json.encode(members)
