"""Tells an operator what a configuration that was written for an earlier release must change.

Some defaults of 0.8 granted access that now needs a setting. A configuration that relied on such a default is still
valid, so `riverbus config check` prints a note. The notes are derived from the unvalidated settings, so that one run
reports them together with all errors.

An operator follows this advice while the old release still runs, and may roll back to it. Advice must therefore be
valid on the old release too, or say that it is for the time after the upgrade.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

REMOVED: dict[tuple[str, ...], str] = {
    ("http", "keep_built_in_app"): (
        "was removed, because only `riverbus dev` and the embedded bus serve the built-in app: delete this setting"
    ),
    ("app", "terminate_revokes"): "was removed, because a ban no longer affects other users: delete this setting",
}
_APP_NOTES = {
    "client_events": (
        "is not set, so client events are refused, while 0.8 allowed them. Write `client_events = true` if browsers "
        "send client events, and `client_events = false` otherwise"
    ),
    "open_history": (
        "is not set, so subscribers of private and presence channels can't read events from before they subscribed, "
        "unless a token has rights.history. Release 0.8 rejects this setting, so add it only when you will no longer "
        "start 0.8. Then list the channels that need earlier events, or write `open_history = []`"
    ),
}
_WITHOUT_APP = (
    "app: none is configured, and `riverbus serve` has no built-in app since 0.9. If clients used the key app-key, run "
    "`riverbus app add` or add an [[app]]. An added app needs open_history, or tokens with rights.history, if "
    "subscribers of private channels read events from before they subscribed"
)


def notes(file: Mapping[str, Any], environment: Mapping[str, Any]) -> Iterator[str]:
    """Yields the notes for two trees of sections. The app of the environment must have been merged into `file`."""
    tables = file.get("app")
    apps = [table for table in tables if isinstance(table, dict)] if isinstance(tables, list) else []
    if not apps:
        yield _WITHOUT_APP
    for number, app in enumerate(apps):
        yield from (f"app.{number}.{key}: {note}" for key, note in _APP_NOTES.items() if key not in app)
    if any("open_history" in app for app in apps):
        return  # 0.8 did not have this key, so the remaining settings are the operator's own choice
    for number, app in enumerate(apps):
        if app.get("stream_ttl") == "7d":
            yield f"app.{number}.stream_ttl: `riverbus init` of 0.8 wrote this. Delete it unless streams should expire"
    nodes = [node for layer in (environment, file) if isinstance(node := layer.get("node"), dict)]
    lease_reads = next((node["lease_reads"] for node in nodes if "lease_reads" in node), False)
    if str(lease_reads).lower() == "true":
        yield (
            "node.lease_reads: the deployment tools of 0.8 turned this on. Delete it unless you chose it, because a "
            "paused leader can return stale values"
        )
