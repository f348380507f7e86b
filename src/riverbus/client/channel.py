"""Keeps the pickles of versions up to 0.2 readable, which name this module."""

from riverbus.client.values import Channel

__all__ = ["Channel"]
