"""The report with which a node confirms that a change to the apps has taken effect on the node and its gateways."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec

from riverbus.core.access.apps import AppNames
from riverbus.core.delivery.reports import Given, ask_gateways
from riverbus.core.loop.steps import Task
from riverbus.core.sessions.gateways import REPORT_NOW, title_of

if TYPE_CHECKING:
    from riverbus.core.feeds.feed import Feed
    from riverbus.core.feeds.ring import Views
    from riverbus.core.pusher.service import PusherService

APPS_IN_FORCE = "apps in force"


class InForce(msgspec.Struct):
    version: int  # of the node's table
    behind: list[str] = []  # its gateways that have not been sent its apps yet
    configured: list[AppNames] = []  # only if `configured` is given, and then without `behind`


def report_in_force(pusher: PusherService, feeds: Mapping[int, Feed], views: Views, given: Given) -> Task[InForce]:
    """Reports the version of this node's apps, and which of its gateways don't have them yet.

    A gateway handles its records in order. So any answer to a question that follows the view confirms the view.
    """
    version = pusher.registry.backend.view.apps.version
    if "configured" in given:
        return InForce(version, configured=[AppNames.of(app) for app in pusher.added.configured if not app.is_local])
    apps = views.current().apps if feeds else []
    behind = [title_of(feed) for feed in feeds.values() if feed.view is None or feed.view.apps != apps]
    if not behind:
        yield from ask_gateways(REPORT_NOW, {}, object)  # released gateways know this report too
    return InForce(version, behind)
