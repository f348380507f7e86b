"""Keeps the pickles of versions up to 0.2 readable, which name this module."""

from riverbus.client.values import (
    Ended,
    Gap,
    HistoryLost,
    Message,
    PartlyPublished,
    Refused,
    TooLarge,
    Undecodable,
    Unreachable,
)

__all__ = [
    "Ended",
    "Gap",
    "HistoryLost",
    "Message",
    "PartlyPublished",
    "Refused",
    "TooLarge",
    "Undecodable",
    "Unreachable",
]
