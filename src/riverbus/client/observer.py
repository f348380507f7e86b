"""Keeps the pickles of versions up to 0.2 readable, which name this module."""

from riverbus.client.items import Failover, Observer

__all__ = ["Failover", "Observer"]
