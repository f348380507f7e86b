"""Renders the HAProxy configuration for a cluster from `riverbus init`.

docs/operate/proxies.md prints the result for three nodes, and a test compares the two. The configuration loads the Lua
scripts beside this module, for what HAProxy's settings cannot express.
"""

# ruff: noqa: E501 - HAProxy has no continuation lines

from __future__ import annotations

from collections.abc import Sequence
from importlib.resources import files

from riverbus.runtime.provision.layout import Member

_SCRIPTS = ("newcomers.lua", "reloads.lua")
_TEMPLATE = """\
global
    user haproxy
    group haproxy
    fd-hard-limit 1048576  # below this, the number of connections follows the machine's limit of open files
    tune.pool-low-fd-ratio 97  # keep idle connections to the nodes even if browsers use most of those files
    tune.pool-high-fd-ratio 98
    tune.bufsize 20480  # for 16 KiB of URL and headers
    default-path config
.if version_atleast(3.1)
    tune.lua.bool-sample-conversion normal
.endif
    lua-load newcomers.lua  # paces a crowd of new browsers, and limits them to what this machine can hold
    lua-load reloads.lua  # still detects a frozen node after a reload

defaults
    mode http
    balance leastconn
    option redispatch 1
    option abortonclose  # skip waiting browsers that have given up. HAProxy 2.6.12 honors this only here
    retries 10
    timeout connect 1s
    timeout check 1s
    timeout queue 60s
    timeout client 60s
    timeout server 60s
    timeout tunnel 1h
    default-server verify required ca-file /etc/ssl/riverbus/ca.pem
    default-server ssl-max-ver TLSv1.2  # a resumed session then needs no key exchange, which is most of the work

frontend browsers
    bind :443 ssl crt /etc/ssl/riverbus/both.pem alpn h2,http/1.1
    option forwardfor
    option idle-close-on-response  # a reload must not close a backend's connection under its next publish
    log stdout format raw local0
    log-format "%ci [%tr] %HM %HPO %ST %B %s"

    # Add the nodes' CORS headers to HAProxy's own error responses too.
    http-request set-var(txn.origin) req.hdr(origin)
    acl has_failed status ge 502
    http-after-response set-header Access-Control-Allow-Origin %[var(txn.origin)] if has_failed
    http-after-response set-header Access-Control-Allow-Credentials true if has_failed

    # An EventSource gives up after an error. After an empty stream it tries again.
    http-request set-var(txn.sse) bool(true) if METH_GET {{ hdr(accept) text/event-stream }} {{ hdr(cache-control) no-cache }}
    http-request set-var(txn.sse) bool(true) if METH_GET {{ path_beg /sse/ }}
    http-after-response set-header Content-Type text/event-stream if has_failed {{ var(txn.sse) -m bool }}
    http-after-response set-status 200 if has_failed {{ var(txn.sse) -m bool }}

    acl is_newcomer hdr(upgrade) -i websocket
    acl is_newcomer var(txn.sse) -m bool
    use_backend newcomers if is_newcomer
    use_backend listeners if METH_GET || METH_POST {{ path_reg /streams/[^/]+/$ }}
    default_backend riverbus

# Reads. HAProxy closes them when their node has been silent for 2 s. A node that answers the check with 503 keeps its
# connections, but receives no new ones (L7OKC). The check uses no TLS, so that it never waits behind handshakes.
backend listeners
    retry-on conn-failure empty-response
    option httpchk GET /ready?allow=full-disks
    http-check expect status 200 error-status L7OKC
    default-server ssl check no-check-ssl inter 1s fastinter 50ms downinter 500ms fall 2 rise 1 on-marked-down shutdown-sessions
{listeners}

# WebSockets and event streams. They wait here while each node is busy with `maxconn` others that are connecting.
backend newcomers
    retry-on conn-failure empty-response
    stick-table type string size 1k store conn_cur
    http-request return status 503 if {{ lua.is_full -m bool }}
    http-response track-sc0 srv_name
    http-response lua.admit_next
    default-server ssl maxconn 32 on-marked-down shutdown-sessions
{trackers}

# Publishes and other writes. HAProxy lets them finish, because a stopping node still answers them.
backend riverbus
    retry-on conn-failure empty-response
    no option abortonclose
    http-request disable-l7-retry if METH_POST
    http-request set-timeout server 5s if {{ path_reg /apps/[^/]+/(batch_)?events$ }}
    default-server ssl pool-purge-delay 15s  # a kept connection waits for no handshake
{trackers}

# Redis clients. Their TLS passes through. A stopping node answers the check until they have left.
listen redis
    bind :6379
    mode tcp
    no option abortonclose
    option httpchk GET /ready?allow=full-disks
    http-check expect status 200 error-status L7OKC
    default-server check inter 1s fastinter 50ms fall 2 rise 1 on-marked-down shutdown-sessions
{redis}
"""


def haproxy_scripts() -> dict[str, bytes]:
    """Returns the files that must lie beside the configuration, by name."""
    return {name: files(__package__).joinpath(name).read_bytes() for name in _SCRIPTS}


def haproxy_config(members: Sequence[Member]) -> str:
    """Returns a configuration that balances browsers, backends and Redis clients over these nodes or edges."""

    def servers(section: str, options: str = "") -> str:
        lines = []
        for member in members:
            name = f"{member.kind}{member.id}"
            lines.append(f"    server {name} {member.address(section)}{options.format(name=name, **member.ports)}")
        return "\n".join(lines)

    return _TEMPLATE.format(
        listeners=servers("http"),
        trackers=servers("http", " track listeners/{name}"),
        redis=servers("resp", " port {http}"),
    )
