"""Negotiates permessage-deflate, the only WebSocket extension that a node knows (RFC 7692, sections 5 and 7.1).

Neither side may refer to earlier messages. So all clients can get the same compressed bytes, and a connection needs no
window between its messages. A server may demand both, whatever the offer says.
"""

from __future__ import annotations

import re

from riverbus import limits

_NAME = "permessage-deflate"
_AGREED = f"{_NAME}; server_no_context_takeover; client_no_context_takeover"
# The values with which a parameter can be accepted; None stands for no value. Any window of a client fits into the one
# that inflates. All clients share one compressor, whose window can't be smaller for one of them.
_ACCEPTED: dict[str, set[str | None]] = {
    "server_no_context_takeover": {None},
    "client_no_context_takeover": {None},
    "server_max_window_bits": {"15"},
    "client_max_window_bits": {None, *map(str, range(8, 16))},
}
# A quoted value must be a token too, so no value has a comma or a semicolon (RFC 6455, section 9.1).
_LETTER = r"[-!#$%&'*+.^_`|~0-9A-Za-z]"
_PARAMETER = re.compile(rf'({_LETTER}+)(?:[ \t]*=[ \t]*(?:({_LETTER}+)|"((?:\\?{_LETTER})+)"))?')
# WebKit of Safari and iOS 15.0 to 15.3 agrees to client_no_context_takeover, and then does not keep to it.
_BROKEN_CLIENT = re.compile(r" Version/15\.[0-3][. ]| OS 15_[0-3][_ ]")

_Parameter = tuple[str, str | None]


def agree(offers: str, user_agent: str = "") -> str:
    """The answer to the header Sec-WebSocket-Extensions. It is empty if all offers are declined.

    Raises ValueError if the header is malformed.
    """
    if len(offers) > limits.WEB_EXTENSIONS_BYTES_MAX or _BROKEN_CLIENT.search(user_agent):
        return ""
    for name, parameters in [_read_offer(offer) for offer in offers.split(",") if offer.strip(" \t")]:
        if name == _NAME and _is_acceptable(parameters):
            return f"{_AGREED}; server_max_window_bits=15" if "server_max_window_bits" in dict(parameters) else _AGREED
    return ""


def _read_offer(offer: str) -> tuple[str, list[_Parameter]]:
    (name, value), *parameters = map(_read_parameter, offer.split(";"))
    if value is not None:
        raise ValueError(f"the extension {name} must have no value, got {value[:50]!r}")
    return name, parameters


def _read_parameter(text: str) -> _Parameter:
    if (found := _PARAMETER.fullmatch(text.strip(" \t"))) is None:
        raise ValueError(f"an extension or parameter must be NAME or NAME=VALUE, got {text[:50]!r}")
    name, plain, quoted = found.groups()
    return name, plain if quoted is None else quoted.replace("\\", "")


def _is_acceptable(parameters: list[_Parameter]) -> bool:
    has_repeats = len(dict(parameters)) < len(parameters)
    return not has_repeats and all(value in _ACCEPTED.get(name, ()) for name, value in parameters)
