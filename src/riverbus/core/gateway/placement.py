"""Decides which commands a gateway runs itself, and batches the rest for the client's upstream proxy session."""

from __future__ import annotations

from collections.abc import Iterable

from riverbus import commands, limits
from riverbus.commands import FACTS, Command, Order, is_plain, may_block
from riverbus.core.delivery.durable.names import PREFIX
from riverbus.core.sessions.client_memory import command_bytes
from riverbus.core.sessions.sequencing import AT_NODE

SUBSCRIBING = frozenset((commands.Subscribe, commands.BusSubscribe))
_LEAVING = frozenset((commands.Unsubscribe, commands.BusUnsubscribe, commands.Reset, commands.Quit))
STAYING = SUBSCRIBING | _LEAVING  # a proxy that ran one of these would keep the connection, or end it
_ALWAYS = STAYING | {
    commands.PublishOnce,
    commands.PublishRun,
    commands.Trigger,
    commands.Ping,
    commands.Select,
    commands.Answered,
    commands.Described,
    commands.Malformed,
    commands.AclWhoAmI,
    commands.ClientGetName,
    commands.ClientId,
    commands.ClientInfo,
    commands.ClientMaintNotifications,
    commands.ClientNoEvict,
    commands.ClientNoTouch,
    commands.ClientSetInfo,
    commands.ReadOnly,
}
OWN_COMMANDS = _ALWAYS | {commands.Publish, commands.Hello, commands.ClientSetName}
KEY_WRITES = frozenset(kind for kind, facts in FACTS.items() if facts.is_plain) - OWN_COMMANDS  # some are plain
# These need not see a subscriber's subscriptions, so they stay in the batch of the commands before them.
_ALIKE_AT_HOME = AT_NODE | {commands.Publish}
# Beside reads, these change nothing but their own connection, or nothing by running twice.
_REPEATABLE = (_ALWAYS - STAYING - {commands.PublishOnce, commands.PublishRun, commands.Trigger}) | {
    commands.AclDryRun,
    commands.AclGenPass,
    commands.Auth,
    commands.ClientList,
    commands.ClientSetName,
    commands.ClientTrackingInfo,
    commands.Cluster,
    commands.ClusterKeySlot,
    commands.Discard,
    commands.Exec,
    commands.FunctionDump,
    commands.FunctionList,
    commands.FunctionStats,
    commands.Hello,
    commands.Info,
    commands.LastSave,
    commands.LatencyHistogram,
    commands.MemoryStats,
    commands.Multi,
    commands.PubsubChannels,
    commands.PubsubNumpat,
    commands.PubsubNumsub,
    commands.Role,
    commands.ScriptExists,
    commands.Time,
    commands.ScriptLoad,
    commands.SlowlogGet,
    commands.SlowlogLen,
    commands.Unwatch,
    commands.Watch,
}


def bare(command: Command) -> Command:
    """Returns a command without its `Traced` wrapper, if it has one."""
    return command.command if type(command) is commands.Traced else command


def runs_at_gateway(command: Command) -> bool:
    """True if a gateway can run this command itself, whatever is stored.

    An XREAD BLOCK may begin here too, and still end at the proxy (xread.py).
    """
    if type(command) is commands.Publish:
        return True
    if type(command) in KEY_WRITES:
        return is_plain(command)
    if type(command) is commands.Hello:
        return command.password is None and not _is_durable(command)
    if type(command) is commands.ClientSetName:
        return not _is_durable(command)
    if type(command) is commands.Answered:
        return command.command != "watch"  # the proxy has to abort the next EXEC
    return type(command) in _ALWAYS


def _is_durable(command: Command) -> bool:
    return isinstance(command, commands.Hello | commands.ClientSetName) and (command.name or b"").startswith(PREFIX)


def needs_subscriptions(command: Command) -> bool:
    """True if a proxy has to take its client's subscriptions over before it runs this command."""
    if type(command) is commands.ClientTracking:
        return command.on
    if type(command) is commands.Hello and command.version == 2:
        return True
    return type(command) in STAYING or type(command) is commands.Monitor or _is_durable(command)


def is_repeatable(command: Command) -> bool:
    """True if the command may run again at another home, given that its connection was not pinned."""
    if type(command) is commands.XRead:  # a new `$` would skip what has come meanwhile
        return command.block_ms is None or None not in command.after
    if type(command) is commands.Eval:
        return command.is_read_only
    return FACTS[type(command)].order is Order.READ or (type(command) in _REPEATABLE and not _is_durable(command))


def next_batch(backlog: Iterable[Command], is_pinned: bool, is_subscriber: bool) -> tuple[list[Command], int]:
    """Returns the commands at the head of the backlog that go to the proxy together, and their size.

    `is_subscriber`: the client's subscriptions stay at the gateway.
    """
    batch: list[Command] = []
    size = 0
    for command in backlog:
        if batch and (size > limits.ENTRY_BYTES_TARGET or _separates(batch[-1], command, is_pinned, is_subscriber)):
            break
        batch.append(command)
        size += command_bytes(command)
    return batch, size


def _separates(last: Command, command: Command, is_pinned: bool, is_subscriber: bool) -> bool:
    """True if `command` may not be forwarded in one batch with `last`.

    The command is placed anew once the proxy has settled, because the connection may not be pinned by then.
    """
    if type(command) is commands.Malformed or (type(command) in STAYING and type(command) is not type(last)):
        return True
    if not is_subscriber:
        return False
    may_run_at_home = type(command) in KEY_WRITES or type(command) in _ALIKE_AT_HOME
    is_own = runs_at_gateway(command) and not may_run_at_home and not is_pinned
    return is_own or needs_subscriptions(command) or may_block(command) or may_block(last)
