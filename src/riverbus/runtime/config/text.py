"""Writes all settings as TOML with comments. It is made from the models of sections.py, so it is always complete."""

from __future__ import annotations

import textwrap
from pathlib import Path
from typing import Any

from pydantic import BaseModel, BeforeValidator
from pydantic.fields import FieldInfo

from riverbus.runtime.config.config import Config
from riverbus.runtime.config.units import Address, format_bytes, format_duration
from riverbus.runtime.config.users import Section

_WIDTH = 118  # of a comment's text, so that its line has at most 120 columns

_HEAD = """\
# Riverbus configuration. Every value below is the default, so you only need to keep the settings that you change.
# Flags override environment variables, which override this file. The environment variable for a setting is named
# RIVERBUS_SECTION_KEY: for example, RIVERBUS_NODE_ID sets node.id.
# Durations use the units ms, s, m, h, d and w. Sizes are in bytes, unless you add a unit. 1GiB, 1Gi and 1gb are
# binary units, whereas 1GB and 1G are decimal units.
"""

_TAIL = """\
# Channel rules override settings for the channels that match a pattern. The first matching rule applies, and
# [history] supplies the values that the rule omits. See docs/use/channel-rules.md.
# [[channel]]
# match = "orders.*"
# app = "1"              # match only this app's channels, after its prefix; "" matches Redis clients' channels
# history = { count = 1000000, age = "1h", bytes = "1GiB" }
# payload = "64KiB"      # maximum size of a message
# window = "10m"         # how long the idempotency keys of publishes are remembered
# storage = "disk"       # or "memory"; defaults to history.storage
# streams = "shared"     # give a stream and the channel of the same name one log; defaults to history.streams
# [[channel]]
# match = "cursors.*"
# durability = "none"    # deliver at most once and keep no history; the default is "quorum"
# [[channel]]
# match = "ticks.*"
# durability = "memory"  # acknowledge once a quorum has the message in memory, and persist it shortly afterward

# If you define any users, clients must authenticate with AUTH or HELLO ... AUTH. A client that sends no user name
# authenticates as "default". Instead of a plaintext password, you can use the output of `riverbus config password`,
# or "sha256:" followed by the 64 hex digits of the password's SHA-256 hash.
# [[user]]
# name = "default"
# password = "..."
# passwords = ["..."]    # additional passwords, for example while you rotate a password
# rules = "~* &* +@all"  # Redis ACL rules; required unless the name is "default"; see docs/operate/security.md
# enabled = true

# Apps serve browsers, and must be configured identically on all nodes. A node without an app refuses all browsers.
# You can also define an app with RIVERBUS_APP_ID, RIVERBUS_APP_KEY and so on, or add an app with the same settings
# to a running cluster with `riverbus app add`. See docs/operate/apps.md.
# [[app]]
# id = "1"               # a number or a word, but Pusher's Python library accepts only numbers
# name = "Shop"          # display name in lists of apps
# key = "..."            # public key that clients use to connect
# secret = "..."         # share the secret only with your backend
# old_secret = "..."     # previous secret, which is still accepted while you rotate the secret
# prefix = "1@riverbus:" # Redis clients see the app's channel `news` as `1@riverbus:news`; default: id and colon
# origins = ["https://*.example.com"]  # allowed websites; if omitted, browsers may connect from any origin
# native_clients = false # when origins is set, also admit clients that are not browsers
# client_events = false  # if true, subscribers of a private or presence channel may send events to it
# client_events_per_second = 10  # rate limit for each client's events; 0 means no limit
# open_history = ["presence-room.*"]  # private and presence channels whose subscribers may also read events from
#                        # before they subscribed; each entry is a name, or a prefix followed by *; none if omitted
# events_per_second = 0  # rate limit for events, stream writes and joins, per node; 0 means no limit
# connections = 0        # maximum number of connections per node; 0 means no limit
# connections_per_second = 0  # rate limit for new connections from one address, per node; 0 means no limit
# storage = 0            # maximum size of the app's history, streams and keys, such as "1GiB"; 0 means no limit
# history_count = 1000   # this and the next two replace the values of [history] for the app's channels
# history_age = "1h"
# history_bytes = "1MiB"
# data = "10KiB"         # maximum size of an event
# members = 1000         # maximum number of users in a presence channel
# member_bytes = "2KiB"  # maximum size of a user's ID and info as JSON; up to 16KiB
# channels_per_connection = 256  # maximum number of subscriptions per connection; up to 4096
# grace = "3s"           # how long a user stays present after their last connection closes, to allow a page reload
# subscription_count = false  # notify clients of the number of subscribers in a channel
# ban_waits = true       # if false, bans and removals return immediately, but new tokens may be rejected for a second
# stream_prefix = "1@riverbus:stream:"  # the HTTP stream `runs/7` is stored under the key `1@riverbus:stream:runs/7`
# stream_ttl = "7d"      # expiry of a stream whose PUT request sets none; if omitted, such streams never expire
# stream_idle = "5m"     # abandon an open stream with no writer after this long without an append; off if omitted
# stream_shares = true   # if false, the app's users have no quotas, so one user's streams may use all of the app's room
# stream_bytes = "64MiB" # maximum size to which HTTP appends can grow a stream
# enabled = true
# [app.tokens]           # also accept tokens from an identity provider; see docs/reference/identity-providers.md
# jwks = "https://login.example.com/.well-known/jwks.json"  # URL or absolute file path of the provider's public keys
# issuer = "https://login.example.com/"  # must exactly match the token's iss claim
# audience = "bus"       # must match a value of the token's aud claim; may be a list
# rights = { read = ["runs/{sub}/*"], write = [], stop = [], subscribe = ["private-user.{sub}"] }  # {sub} is a claim
# info = { name = "name" }  # maps each field of a member's user_info to a claim; if omitted, there is no user_info
# algorithms = ["RS256", "ES256", "EdDSA"]  # also supported: ES384, ES512, RS384, RS512, PS256, PS384 and PS512
# allow_no_audience = false  # if true, also accept tokens that have no aud, client_id or azp claim
# allow_http = false     # if true, jwks may be an http:// URL, for example of a container next to the node
# max_lifetime = "1d"    # maximum time between a token's iat and exp claims; up to 30d
# max_bytes = "8KiB"     # maximum size of a token; up to 14KiB
# max_rights = 100       # maximum number of permissions that the rights templates grant one token; up to 1000
# backdated = "0s"       # how far the provider backdates the iat claim; use 5m for Entra ID
# [[app.webhooks]]       # see docs/use/presence-and-webhooks.md
# url = "https://example.com/hooks"
# events = ["*"]         # patterns for the events to send, such as "member_*"
# channels = "*"         # pattern for the channels whose events are sent
# batch = 1              # maximum number of events per request
# concurrency = 16       # maximum number of concurrent requests; up to 256
# retry = "5m"           # how long an event is retried while the receiver accepts other events
"""


def default_text() -> str:
    """A TOML file that sets every key to its default."""
    parts = [_HEAD]
    for name, field in Config.model_fields.items():
        if isinstance(field.default, Section):
            parts.append("\n".join(_section(name, field.default)) + "\n")
    return "\n".join([*parts, _TAIL])


def texts_of(name: str, section: BaseModel) -> dict[str, str]:
    """A section's values by their full names, as text."""
    fields = type(section).model_fields
    return {f"{name}.{key}": _toml(getattr(section, key), field) for key, field in fields.items()}


def _section(name: str, section: BaseModel) -> list[str]:
    lines = [f"[{name}]"]
    inner: list[str] = []
    for key, field in type(section).model_fields.items():
        value = getattr(section, key)
        if isinstance(value, Section):
            inner += ["", *_section(f"{name}.{key}", value)]
            continue
        lines += [f"# {line}" for line in textwrap.wrap(field.description or "", _WIDTH, break_on_hyphens=False)]
        # A key without a default is shown as a comment: TOML has no null.
        lines.append(f"# {key} =" if value is None else f"{key} = {_toml(value, field)}")
    return lines + inner


def _toml(value: Any, field: FieldInfo) -> str:
    parsers = {item.func.__name__ for item in field.metadata if isinstance(item, BeforeValidator)}
    match value:
        case Address() | Path() | str():
            text = str(value)
        case dict():
            text = ""
        case tuple():
            text = ",".join(map(str, value))
        case bool():
            return str(value).lower()
        case int() if "parse_duration" in parsers:
            text = format_duration(value)
        case int() if "parse_bytes" in parsers:
            text = format_bytes(value)
        case _:
            return str(value)
    return f'"{text}"'
