"""Warns while a channel of an app gets messages, and a rule misses it only because of the app's prefix."""

from __future__ import annotations

from riverbus.console.signs import APP_RULE
from riverbus.core.engine import Engine
from riverbus.runtime.config.app_rules import advice, missed_rule
from riverbus.runtime.config.config import Config

MISSED_S = 3600.0  # the warning lasts so long after the channel's last message
_BUSIEST = 100  # so many channels are checked


class RuleWatch:
    def __init__(self) -> None:
        self._missed: dict[bytes, float] = {}  # the channel that is warned of, and when it last got a message

    def poll(self, engine: Engine, config: Config) -> None:
        """Call it once a second. It stays with one channel for as long as it can, so that the log has it once."""
        now, warnings = engine.time(), engine.registry.front_warnings
        apps = [app for app in engine.pusher.apps.values() if app.prefix]
        warnings.pop(APP_RULE, None)
        if not apps or not (config.channel or engine.view.rules[0].commanded):
            return
        of_no_app = {channel.match for channel in config.channel if channel.app == ""}
        _, busiest = engine.fanout.traffic.busiest(now, _BUSIEST)
        channels, self._missed = self._missed | {name: now for name, _ in busiest}, {}
        for channel, at in channels.items():
            if now - at < MISSED_S and (app := next((it for it in apps if channel.startswith(it.prefix)), None)):
                name = channel.removeprefix(app.prefix)
                if (pattern := missed_rule(engine.view.rule_of, app, name)) is not None and pattern not in of_no_app:
                    self._missed, warnings[APP_RULE] = {channel: at}, advice(pattern, app, name)
                    return
