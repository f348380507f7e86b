"""A cluster secret that is text matches in any encoding and with any line ends.

A node proves itself with the bytes of its own file, because older releases accept nothing else. It accepts a proof
with any form of the same text.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import product
from json import detect_encoding

_ENCODINGS = ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")


@lru_cache(maxsize=1)
def forms_of(secret: bytes) -> tuple[bytes, ...]:
    """What `read_secret` returns for each way to save this text, plain UTF-8 first. Other bytes have only one form."""
    # Stripping the file may have cut its last character, a line end, in two.
    text = secret.decode(detect_encoding(secret), "ignore").replace("\r\n", "\n").rstrip("\r\n")
    forms = dict.fromkeys(
        (mark + text + end).replace("\n", newline).encode(encoding).strip()
        for encoding, mark, end, newline in product(_ENCODINGS, ("", "\ufeff"), ("", "\n"), ("\n", "\r\n"))
    )
    return tuple(forms) if secret in forms else (secret,)
