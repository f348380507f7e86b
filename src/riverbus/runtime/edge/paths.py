"""Finds the route in a path on which a proxy has left its prefix: `/ws/apps/1/events` is `/apps/1/events`."""

from __future__ import annotations

import re
from collections.abc import Sequence

PREFIX_SEGMENTS_MAX = 8  # each costs an attempt with every route
_OF_AN_APP = re.compile("/(?:apps?|sse)/[^/]")  # a wrong path of these must not pass for a prefix


def split_prefix(path: str, routes: Sequence[re.Pattern[str]]) -> tuple[str, str]:
    """The shortest prefix that a route follows, and the rest. The prefix is empty if no route matches."""
    at = 0
    for _ in range(PREFIX_SEGMENTS_MAX + 1):
        rest = path[at:]
        for route in routes:
            if route.fullmatch(rest):
                return path[:at], rest
        if (at := path.find("/", at + 1)) < 0:
            break
    if path.endswith("/") and path.count("/") <= PREFIX_SEGMENTS_MAX + 1 and not _OF_AN_APP.search(path):
        is_route = any(route.fullmatch(path[path.rfind("/", 0, -1) : -1]) for route in routes)  # such as /ready/
        if not is_route:
            return path[:-1], "/"
    return "", path
