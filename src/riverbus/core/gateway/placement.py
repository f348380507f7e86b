"""Decides which commands a gateway runs itself. It forwards all others to the client's proxy at the home."""

from __future__ import annotations

from riverbus import commands
from riverbus.commands import FACTS, Command, Order
from riverbus.core.delivery.durable.names import PREFIX
from riverbus.messages import XADD

SUBSCRIBING = frozenset((commands.Subscribe, commands.BusSubscribe))
_LEAVING = frozenset((commands.Unsubscribe, commands.BusUnsubscribe, commands.Reset, commands.Quit))
STAYING = SUBSCRIBING | _LEAVING  # a proxy that ran one of these would keep the connection, or end it
AFTER_MESSAGES = _LEAVING | {commands.Ping}  # a subscriber expects the reply behind all acknowledged messages
_ALWAYS = STAYING | {
    commands.PublishOnce,
    commands.PublishRun,
    commands.Ping,
    commands.Select,
    commands.Time,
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
_ASKING = frozenset((commands.Info, commands.PubsubChannels, commands.PubsubNumpat, commands.PubsubNumsub))


def bare(command: Command) -> Command:
    return command.command if type(command) is commands.Traced else command


def runs_at_gateway(command: Command) -> bool:
    if type(command) is commands.Publish:
        return command.kind != XADD
    if type(command) is commands.Hello:
        return command.password is None and not (command.name or b"").startswith(PREFIX)
    if type(command) is commands.ClientSetName:
        return not command.name.startswith(PREFIX)
    return type(command) in _ALWAYS


def leaves_subscriptions(command: Command) -> bool:
    """True if the gateway may go on delivering. Other commands may publish, or depend on subscriptions."""
    return type(command) in _ASKING or (
        FACTS[type(command)].order is Order.READ and type(command) is not commands.Watch
    )
