"""Transactions of `story.py` that level 11 admits differently. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import Del, MemoryShare, MGet, SetString, Transaction

_REPLACEMENT = (Del((b"w",)), SetString(b"w2", b"w" * 16_500))
ADMISSIONS = (
    SetString(b"w", b"w" * 16_384),
    Transaction((), (MGet((b"w",) * 5200), Del((b"w",)))),  # the replies would be too large
    Transaction((), (MGet((b"w",)), Del((b"w",))), ignores_memory=True, earlier_reply_bytes=83_880_000),  # these too
    MemoryShare(537_000),  # a little less than the keys take
    Transaction((), _REPLACEMENT),  # is refused
    Transaction((), _REPLACEMENT, stamps=((b"w", b""),), time_ms=1),  # a script gets an overdraft
    Del((b"w", b"w2")),
    MemoryShare(5_000_000),
)
