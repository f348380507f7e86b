"""Derives the size limits for commands, transactions, scripts and replies from one size that scales with memory.

Every node copies a request several times as it passes through the log, and again when the log is replayed at startup.
The node with the least memory therefore determines the size for the whole cluster. Nodes announce their sizes to each
other (consensus/config_agreement.py), and each node passes the result to its gateways.

An oversized request is rejected before it reaches the log, so the result of a log entry never depends on these limits.

At the maximum size, the limits equal the constants in limits.py.
"""

from __future__ import annotations

from math import inf

from riverbus import limits
from riverbus.core.model import refusals, remedies
from riverbus.limits import MIB
from riverbus.messages import LOW_MEMORY, ErrorReply


class RequestBudget:
    """A process's limits on the size of requests and replies.

    `own_bytes` is what its own memory allows, and `size` is in force.
    """

    def __init__(self) -> None:
        self.own_bytes = self._others_bytes = limits.REQUEST_BYTES_MAX
        self._derive()

    def set_own(self, size: int) -> None:
        self.own_bytes = size
        self._derive()

    def follow(self, size: int) -> None:
        """Recomputes the size limits of requests from the smallest size that another node, or the home, has stated."""
        self._others_bytes = max(size, limits.REQUEST_BYTES_MIN)
        self._derive()

    def _derive(self) -> None:
        """Computes the limits of commands and scripts from the smaller of its own and other nodes' request size."""
        self.size = min(self.own_bytes, self._others_bytes)  # of a transaction, or of a script's commands
        self.command_bytes = min(self.size, limits.COMMAND_BYTES_MAX)
        self.unlogged_bytes = 2 * self.size  # of a reply, or of the memory of Lua
        # Writes on their way to the log are copied like one request. The last one may pass this.
        self.under_way_bytes = self.size / 2 if self.size < limits.REQUEST_BYTES_MAX else inf
        self.small_scripts = self.unlogged_bytes // limits.SCRIPT_SMALL_BYTES  # as much as one large script

    @property
    def reply_bytes(self) -> int:
        """Returns the most bytes that a read's reply may have.

        The limit for a write is part of its entry's result, so it can't follow the memory.
        """
        return min(self.unlogged_bytes, limits.OUTBOX_REPLIES_BYTES_MAX)

    def buffer_bytes(self, full_bytes: int) -> int:
        """Returns the limit for a buffer of this process: `full_bytes`, but at most two requests or one reply."""
        return min(full_bytes, 2 * self.own_bytes)

    def explained(self, error: ErrorReply, command_name: str = "") -> ErrorReply:
        """Returns an error with the limit in force and its remedy, if it is about a limit that the memory lowers."""
        if refusals.ASK_FOR_LESS in error.text:  # perhaps within the error of a transaction or a script
            return ErrorReply(error.text.replace(refusals.ASK_FOR_LESS, self._about_replies(command_name)))
        if self.size == limits.REQUEST_BYTES_MAX:
            return error
        together = f"{self.size // MIB} MiB together, and each counts 256 bytes more"
        unlogged = f"{self.unlogged_bytes // MIB} MiB"
        count = limits.TRANSACTION_COMMANDS_MAX
        texts = {
            refusals.TRANSACTION_TOO_LARGE: f"ERR transaction is too large: it can have {count} commands, {together}",
            refusals.SCRIPT_TOO_LARGE: f"ERR the commands of a script can have {together}",
            refusals.SCRIPT_NO_MEMORY: f"ERR the script was ended without effect: it can have {unlogged} of memory",
        }
        return ErrorReply(f"{texts[error]}. {LOW_MEMORY}") if error in texts else error

    def value_too_large(self) -> ErrorReply:
        """Returns the error for a RESTORE whose value counts more than a request may have."""
        text = (
            f"ERR Riverbus cannot restore this value: it must unpack to at most {self.size // MIB} MiB, and each "
            f"element counts {limits.RESTORE_ELEMENT_BYTES} bytes more. Copy it in parts, with the commands of its type"
        )
        return ErrorReply(text if self.size == limits.REQUEST_BYTES_MAX else f"{text}. {LOW_MEMORY}")

    def _about_replies(self, command_name: str) -> str:
        """Returns the remedy for a reply that is too large, the limit, and the setting that raises it, if any."""
        is_lowered = self.reply_bytes < limits.OUTBOX_REPLIES_BYTES_MAX
        source = LOW_MEMORY if is_lowered else "No setting raises this limit"
        remedy = remedies.for_large_reply(command_name)
        return f"{remedy}. A read's reply can have {self.reply_bytes // MIB} MiB. {source}"
