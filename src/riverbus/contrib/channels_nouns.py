"""Keeps the pickles of versions up to 0.2 readable, which name this module."""

from riverbus.contrib.channels_queue import LayerGap

__all__ = ["LayerGap"]
