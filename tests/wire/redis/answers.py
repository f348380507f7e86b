"""What the protocol answers from its own tables, as a plain reply tree."""

from __future__ import annotations

from riverbus.commands import Answered, Described, Malformed
from riverbus.messages import Constant, Reply


def answer_of(command: object) -> Reply:
    if isinstance(command, Described):
        return plain(command.make(*command.arguments))
    assert isinstance(command, Answered | Malformed), command
    return plain(command.reply)


def plain(reply: Reply) -> Reply:
    """Without `Constant`, wherever it stands."""
    if isinstance(reply, Constant):
        return plain(reply.reply)
    if isinstance(reply, list):
        return [plain(item) for item in reply]
    if isinstance(reply, dict):
        return {key: plain(item) for key, item in reply.items()}
    return reply
