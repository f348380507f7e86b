"""Derives the permissions of an identity provider's token from an app's templates, such as `runs/{sub}/*`.

The token's claims are substituted into the templates. A claim must never act as a wildcard or separator, and two
different values must never produce the same name. Three rules guarantee this:

- Values are escaped. Each byte that is a separator, a `*`, a `=` or illegal in the name is replaced by `=` and two hex
  digits. For example, in a stream name the value `a/b` becomes `a=2Fb`.
- A claim must end its segment of the name. Otherwise, `runs/{sub}*` would let user 4 read the streams of user 42.
- A claim must not be able to spell out part of another template. For example, `runs/{sub}/*` cannot be combined with
  `runs/teams/{team}`, because a user named `teams` could then access the streams of every team.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations, islice, product
from typing import NamedTuple

from riverbus import limits
from riverbus.messages.pusher import CHANNEL_NAME
from riverbus.messages.tokens import Rights

_CLAIM = re.compile(r"\{([^{}\s*]+)\}")


class _Syntax(NamedTuple):
    separator: str
    escaped: re.Pattern[str]  # these characters of a value


_STREAMS = _Syntax("/", re.compile(r"[/*=\x00-\x1f\x7f-\x9f]+"))
_CHANNELS = _Syntax(".", re.compile(r"[^A-Za-z0-9_@-]+"))


def claim_of(claims: Mapping[str, object], name: str) -> object:
    """Returns the claim of this name, or else the one at this path with dots, or else None.

    The names on a path may have dots of their own, as in `https://example.com/user.team`.
    """
    if name in claims:
        return claims[name]
    for dot in re.finditer(r"\.", name):
        inner = claims.get(name[: dot.start()])
        if isinstance(inner, Mapping):
            return claim_of(inner, name[dot.end() :])
    return None


def rights_of(templates: Rights, claims: Mapping[str, object], most: int = limits.TOKEN_RIGHTS_MAX) -> Rights:
    """Fills a token's claims into the templates. Each list stops at one name more than a token may have."""

    def names(some: Sequence[str], syntax: _Syntax) -> tuple[str, ...]:
        filled = (name for template in some for name in _fill(template, claims, syntax))
        return tuple(islice(filled, most + 1))

    return Rights(
        read=names(templates.read, _STREAMS),
        write=names(templates.write, _STREAMS),
        subscribe=names(templates.subscribe, _CHANNELS),
        stop=names(templates.stop, _STREAMS),
    )


def _fill(template: str, claims: Mapping[str, object], syntax: _Syntax) -> Iterator[str]:
    """Yields a name for each combination of the values of the template's claims."""
    parts = _CLAIM.split(template)
    names = parts[1::2]
    choices = {name: _texts(claim_of(claims, name), syntax) for name in names}
    for values in product(*choices.values()):
        chosen = dict(zip(choices, values, strict=True))
        parts[1::2] = [chosen[name] for name in names]
        yield "".join(parts)


def _texts(claim: object, syntax: _Syntax) -> list[str]:
    """Returns the escaped values of a claim. Only integers and strings that are not empty count."""
    values = claim if isinstance(claim, list) else [claim]
    texts = [str(value) for value in values if type(value) in (str, int)]
    return [syntax.escaped.sub(_escape, text) for text in texts if text]


def _escape(found: re.Match[str]) -> str:
    return "=" + found[0].encode().hex("=").upper()


# --- checking an app's settings ---------------------------------------------------------------------------------------


class _Segment(NamedTuple):
    text: str
    claim: str = ""  # it follows the text

    def can_spell(self, other: _Segment) -> bool:
        """True if some value of this segment's claim gives a text that the other segment covers."""
        return bool(self.claim) and other.text.startswith(self.text)


def check(templates: Rights) -> None:
    """Raises ValueError if a template is malformed, or could give one user the names of another."""
    streams = (*templates.read, *templates.write, *templates.stop)
    count = len(streams) + len(templates.subscribe)
    if count > limits.TOKEN_RIGHTS_MAX:
        raise ValueError(f"there must be at most {limits.TOKEN_RIGHTS_MAX} rights in all, got {count}")
    for some, syntax in ((streams, _STREAMS), (templates.subscribe, _CHANNELS)):
        for template in some:
            _check_form(template, syntax)
        with_claims = {template: _segments(template, syntax) for template in some if _CLAIM.search(template)}
        for one, other in combinations(with_claims, 2):
            if _are_confusable(with_claims[one], with_claims[other]):
                raise ValueError(f"{one!r} and {other!r} could give two users one name: let them begin differently")


def _check_form(template: str, syntax: _Syntax) -> None:
    example = _CLAIM.sub("x", template)
    if not example or "*" in example[:-1]:
        raise ValueError(f"{template!r} must be a name, or a prefix with one * at its end")
    if "{" in example or "}" in example:
        raise ValueError(f"{template!r} has a brace that is not around a claim's name, as in {{sub}}")
    if syntax is _CHANNELS and not CHANNEL_NAME.fullmatch(example.replace("*", "x")):
        raise ValueError(f"no channel can have the name {template!r}: it must consist of A-Z a-z 0-9 _-=@,.;")
    for claim in _CLAIM.finditer(template):
        rest = template[claim.end() :]
        if rest and not rest.startswith(syntax.separator):
            raise ValueError(
                f"in {template!r}, {syntax.separator!r} or the end must follow {claim[0]}, "
                "or one user could reach the names of another"
            )


def _segments(template: str, syntax: _Syntax) -> list[_Segment]:
    """Splits a well-formed template at the separators outside its claims."""
    claims = iter(_CLAIM.findall(template))
    texts = _CLAIM.sub("{", template).split(syntax.separator)
    return [_Segment(text[:-1], next(claims)) if text.endswith("{") else _Segment(text) for text in texts]


def _are_confusable(one: Sequence[_Segment], other: Sequence[_Segment]) -> bool:
    """True if both templates can cover one name, in which a claim of one stands for something else in the other."""
    is_spelled = False
    for ours, theirs in zip(one, other, strict=False):
        if ours.text.endswith("*") or theirs.text.endswith("*"):
            return is_spelled
        if ours != theirs:
            if not ours.can_spell(theirs) and not theirs.can_spell(ours):
                return False
            is_spelled = True
    return is_spelled and len(one) == len(other)
