"""Added apps in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import AppRemove, AppsBegin, AppSet

_FIRST = b'{"id":"7","key":"shop-key","secret":"the first secret of the shop"}'
_SECOND = (
    b'{"data":"1KiB","grace":"10s","id":"7","key":"shop-key","name":"Shop","old_secret":"the first secret of the shop",'
    b'"secret":"the second secret of the shop","webhooks":[{"retry":"1m","url":"https://shop.example/hooks"}]}'
)
APP_CHANGES = (
    AppSet("7", "shop-key", 0, _FIRST),
    AppSet("8", "gone", 0, b'{"id":"8","key":"gone","secret":"the secret of an app that goes"}'),
    AppSet("7", "shop-key", 1, _SECOND),
    AppSet("7", "shop-key", 1, _FIRST),  # by an operator who has not seen that change
    AppRemove("8"),
    AppSet("9", "gone", 0, b"{}"),  # refused for its key
    AppsBegin(),
)
APP_ROWS = [("7", "shop-key", 3, _SECOND), ("8", "gone", 4, b"")]
