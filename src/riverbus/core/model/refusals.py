"""Defines the errors with which a session rejects commands.

Where Redis has the same error, the wording must match exactly, because clients and their tests compare the text.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.messages import ErrorReply

NO_AUTH = ErrorReply("NOAUTH Authentication required.")
WRONG_PASS = ErrorReply("WRONGPASS invalid username-password pair or user is disabled.")
LOGINS_BUSY = ErrorReply("ERR too many passwords are being checked: try again")
AUTH_WITHOUT_USERS = ErrorReply(
    "ERR AUTH <password> called without any password configured for the default user. "
    "Are you sure your configuration is correct?"
)
HELLO_NO_AUTH = ErrorReply(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> "
    "option can be used to authenticate the client and select the RESP protocol version at the same time"
)
HELLO_MANY_SUBSCRIPTIONS = ErrorReply(
    f"ERR HELLO can't change the protocol of a connection with more than {limits.HELLO_SUBSCRIPTIONS_MAX} subscriptions"
)
NO_TRACKING = ErrorReply(
    "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
)
NO_OPTIN = ErrorReply("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
NO_OPTOUT = ErrorReply("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
SYNTAX_ERROR = ErrorReply("ERR syntax error")
NO_SUCH_CLIENT = ErrorReply("ERR No such client")

NO_HISTORY = ErrorReply(
    "ERR this channel has durability none: it has no history to begin from. Subscribe without SINCE"
)
UNBLOCKED = ErrorReply("UNBLOCKED client unblocked via CLIENT UNBLOCK")
CROSS_SHARD = ErrorReply(
    "CROSSSLOT Keys in request don't hash to the same slot, or to slots of one shard: give them a common {hash tag}"
)

SCRIPT_KILLED = ErrorReply("ERR Script killed by user with SCRIPT KILL. Nothing of it was carried out")
INTERNAL_ERROR = ErrorReply("ERR internal error: see the nodes' logs. Nothing of the command was carried out")
SCRIPT_TOO_SLOW = ErrorReply(
    f"ERR the script was ended: it took more than about {limits.SCRIPT_TIME_US // 10**6} s. "
    "Nothing of it was carried out"
)
SCRIPT_NO_MEMORY = ErrorReply(
    f"ERR the script was ended: it took too much memory (the limit is {limits.SCRIPT_MEMORY_BYTES >> 20} MiB). "
    "Nothing of it was carried out"
)
SCRIPT_RESULT_TOO_LARGE = ErrorReply(
    f"ERR the result of a script can have {limits.OUTBOX_REPLIES_BYTES_MAX >> 20} MiB. Nothing of it was carried out"
)
NO_SCRIPT = ErrorReply("NOSCRIPT No matching script. Please use EVAL.")
NO_FUNCTION = ErrorReply("ERR Function not found")
LIBRARY_TOO_SLOW = ErrorReply(
    f"ERR FUNCTION LOAD timeout: a library has about {limits.LIBRARY_LOAD_US // 1000} ms to register its functions"
)
NO_SCRIPT_RUNS = ErrorReply("NOTBUSY No scripts in execution right now.")
NOT_IN_SCRIPT = ErrorReply("ERR This Redis command is not allowed from script")
SCRIPT_CONFLICT = ErrorReply(
    "BUSY other clients changed the script's keys each time that it ran. Nothing was carried out: a retry is safe"
)
SCRIPT_TOO_LONG = ErrorReply(
    f"ERR a script can do as much work as {limits.SCRIPT_WORK_MAX} small writes, "
    f"and one of its commands as much as {limits.COMMAND_WORK_MAX}. Each key, id and entry that its "
    "commands name or read counts"
)
SCRIPT_TOO_LARGE = ErrorReply(
    f"ERR the commands of a script can have {limits.SCRIPT_COMMANDS_BYTES_MAX >> 20} MiB together, "
    "and each counts 256 bytes more"
)
NO_INTERPRETER = ErrorReply("ERR this server runs no scripts")

MULTI_NESTED = ErrorReply("ERR MULTI calls can not be nested")
WATCH_IN_MULTI = ErrorReply("ERR WATCH inside MULTI is not allowed")
MONITOR_IN_EXEC = ErrorReply("ERR MONITOR isn't allowed for DENY BLOCKING client")
SSUBSCRIBE_IN_EXEC = ErrorReply("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client")
SUBSCRIPTIONS_BESIDE_DATA = ErrorReply(
    "EXECABORT Transaction discarded because of: a transaction that subscribes or unsubscribes can't also watch, read, "
    "write or publish. Subscribe first, and send the other commands after the confirmation"
)
SUBSCRIPTIONS_NOT_ATOMIC = ErrorReply(
    "EXECABORT Transaction discarded because of: these subscriptions can't change in one step, because they are too "
    "many, or use BUS.SUBSCRIBE or a durable name. Send the commands without MULTI"
)
EXEC_WITHOUT_MULTI = ErrorReply("ERR EXEC without MULTI")
DISCARD_WITHOUT_MULTI = ErrorReply("ERR DISCARD without MULTI")
EXEC_ABORTED = ErrorReply("EXECABORT Transaction discarded because of previous errors.")
EXEC_UNGUARDED = ErrorReply("EXECABORT Transaction discarded because an earlier WATCH of this connection was refused.")
TRANSACTION_TOO_LARGE = ErrorReply(
    f"ERR transaction is too large: it can have {limits.TRANSACTION_COMMANDS_MAX} commands and "
    f"{limits.TRANSACTION_BYTES_MAX >> 20} MiB, and each command counts 256 bytes more"
)

TRANSACTION_TOO_LONG = ErrorReply(
    f"ERR a transaction can do as much work as {limits.TRANSACTION_WORK_MAX} small "
    f"writes, and one of its commands as much as "
    f"{limits.COMMAND_WORK_MAX}. Each key, id and entry of its commands counts. Send it in parts, or without MULTI"
)

CLIENTS_MEMORY_FULL = ErrorReply(
    "OOM the clients of this node have used up their memory (limits.client_memory), and this one uses the most: it is "
    "disconnected, and its unfinished commands are dropped"
)
PIPELINE_TOO_LARGE = ErrorReply(
    "OOM what this client has sent without reading replies does not fit into limits.client_memory: it is disconnected. "
    "This command and later ones may or may not have been executed. Send shorter pipelines"
)

TOO_MANY_MASTERS = ErrorReply(
    f"ERR a node announces failovers for at most {limits.MASTER_NAMES_MAX} master names: add this one with CONFIG SET "
    "sentinel-masters"
)
TOO_MANY_TARGETS = ErrorReply(f"ERR a durable name must have at most {limits.DURABLE_TARGETS_MAX} subscriptions")
SUBSCRIPTIONS_FULL = ErrorReply(
    "OOM the subscriptions of this node's clients take as much memory as they may (limits.client_memory)"
)
TOO_MANY_WATCHED = ErrorReply(
    f"ERR a connection can WATCH at most {limits.WATCHED_MAX} keys, of {limits.WATCHED_BYTES_MAX} bytes in all"
)
TOO_MANY_SUBSCRIPTIONS = ErrorReply(
    f"ERR a connection can have at most {limits.SUBSCRIPTIONS_PER_SESSION_MAX} subscriptions"
)
ASK_FOR_LESS = "ask for less, as with COUNT"  # clients get the remedy of their command instead (remedies.py)
REPLY_TOO_LARGE = ErrorReply(f"ERR the reply would be too large: {ASK_FOR_LESS}")
CLAIM_TOO_LARGE = ErrorReply(
    f"ERR the entries of one XCLAIM can have {limits.READ_GROUP_BYTES_MAX >> 20} MiB together: name fewer ids, or use "
    "JUSTID"
)
ANSWER_TOO_LARGE = ErrorReply("ERR a node has too many names to list: ask with a pattern")
TOO_MANY_PATTERNS = ErrorReply("ERR a node has too many patterns to compare: see pubsub_patterns in INFO of each node")


def subscriber_refusal(name: str) -> ErrorReply:
    """Returns the error for a command that a subscribed RESP2 connection may not run.

    `name` is the command's full name, in lower case.
    """
    return ErrorReply(
        f"ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this "
        "context"
    )
