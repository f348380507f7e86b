"""Every bound of the bus, each with its reason. Relations between them are asserted at the end, at import."""

from __future__ import annotations

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

# --- what a client may send -------------------------------------------------------------------------------------------
MESSAGE_BYTES_MAX = 8 * MIB  # a published payload: each subscriber gets a copy. Below level 10 also the limit of values
VALUE_BYTES_MAX = 32 * MIB  # a string, or an element of a collection: a node copies it in some 10 ms
FIELDS_BYTES_MAX = VALUE_BYTES_MAX + MIB  # the fields of a stream's entry: the largest value, and some others
CHANNEL_BYTES_MAX = 16 * KIB  # a channel's or key's name may hold a GraphQL query; each entry of the log repeats it
# The limit below level 8; tables count a longer name several times (core/model/long_names.py).
SHORT_NAME_BYTES_MAX = 1024
MASTER_NAMES_MAX = 1024  # master names that clients of Sentinel have asked a node for; a change is sent for each
DATABASES = 16  # SELECT knows so many, like Redis by default
STORED_PREFIX_BYTES = 18  # the prefix of keys in databases other than 0 (commands/databases.py)
PATTERN_BYTES_MAX = CHANNEL_BYTES_MAX
PATTERN_WILDCARDS_MAX = 1024  # `*`, `?` and `[` in a pattern: each takes microseconds to compile and to match
COMMAND_ARGS_MAX = 262_144  # bounds the list that a parser makes before it knows the command
COSTLY_ARGS_MAX = 65_536  # for a command that needs a microsecond or more for each argument, all in one turn
COMMAND_BYTES_MAX = 72 * MIB  # a whole command: a script may get 64 MiB of arguments, with their framing
DISCARDED_BYTES_MAX = 216 * MIB  # a too long command is read and refused; above this its client is dropped too
DISCARDED_ARGS_MAX = 1024 * 1024  # the same bound for arguments: as many as Redis takes
INLINE_BYTES_MAX = 64 * KIB  # an inline (telnet) command, as in Redis
PUBLISH_RUN_MESSAGES_MAX = 1024  # pipelined publishes to one channel that travel as one command
PUBLISH_RUN_BYTES_MAX = 64 * KIB  # the bytes of those publishes, unless a single payload is larger
BATCH_COMMANDS_MAX = 128  # pipelined writes that are submitted together: with WRITE_BYTES each, a group commit
COMMANDS_PER_TURN = 2048  # commands made from one chunk: 20 ms with their work; only very short commands reach it
TURN_BUDGET_US = 10_000  # estimated work of a turn: so much for new commands, and again for the run queue
QUANTUM_US = 2500  # a task of the run queue gets so much of it before the next one runs
BYTES_PER_US = 100  # the cost of reading and encoding a reply, if its strings are short
SHORT_TASK_US = 100  # a batch of reads runs a read's task this long, and then leaves the read to its pipeline
SHORT_REPLY_BYTES = 16 * KIB  # such a reply is encoded even if the budget is spent
READ_S_PER_TURN = 0.02  # a turn works so long on large pieces of clients' input; further pieces wait for the next
QUICK_BYTES = 1 * KIB  # a smaller piece has few commands, and does not wait
PARSE_S_PER_POLL = 0.002  # for so long, large pieces of input may join the batch of a poll; further ones are metered
COSTLY_S = 0.0005  # a client whose pieces cost less, as those of a large payload do, does not wait either
STRANGER_COMMANDS_PER_TURN = 16  # for a connection that has not logged in; further commands wait for the next turn
STRANGER_BYTES_PER_TURN = 16 * KIB  # the bytes of those commands, so that a turn works a millisecond for a stranger
STRANGERS_COMMANDS_PER_TURN = 512  # the commands of all such connections together
HELLO_SUBSCRIPTIONS_MAX = 512  # with more, HELLO can't change the protocol: it moves them all at once
SUBSCRIPTIONS_PER_SESSION_MAX = 65_536
TRANSACTION_COMMANDS_MAX = 262_144
TRANSACTION_WORK_MAX = 1_048_576  # small writes in one operation of the log: the shard's clients wait some seconds
COMMAND_WORK_MAX = 65_536  # a command that takes no steps is applied in one turn: 0.3 s, below an election timeout
SHORT_WORK_MAX = 4096  # a transaction that takes 20 ms
STEPPED_FROM_WORK = SHORT_WORK_MAX  # the most of an entry's first turn. The simulator lowers this and the next
WORK_US = 5  # a small write, which is the unit of work
STEP_WORK = 1024  # each further step of a paused entry: 5 ms to apply, and up to twice as long to plan or rehearse
CACHED_KEYS_MAX = 10_000  # a connection's keys in CLIENT TRACKING; with more, it must forget the oldest
WATCHED_MAX = 4096  # keys of a connection: each is looked up by WATCH, and again by EXEC on every node
WATCHED_BYTES_MAX = 5 * MIB  # their names: they are in the operation of EXEC
WATCH_TURN_S = 0.1  # a WATCH of a contended key keeps its writers waiting so long: some round trips of a client
WATCH_WAIT_S = 1.0  # that WATCH waits so long for its turn, and then goes on without one
# Deleted keys that are remembered for WATCH, in 16 bytes each: 2 MiB for a shard. No partition overflows before some
# 80,000 names of the shard are written and deleted during one WATCH.
DELETIONS_PER_PARTITION = 128
# Each command counts 256 bytes more, and each key or element of a list 32: so 200,000 commands can have 64 MiB.
TRANSACTION_BYTES_MAX = 128 * MIB
IDEMPOTENCY_KEY_BYTES_MAX = 256  # kept per key of a window
STREAM_NODE_ENTRIES = 100  # the default of stream-node-max-entries
STREAM_NODE_ENTRIES_MAX = 10_000  # the highest CONFIG SET stream-node-max-entries: `~` may leave so many over
SLOWLOG_ENTRIES_MAX = 10_000  # the highest CONFIG SET slowlog-max-len; an entry takes some 5 kB
ERROR_CODES_MAX = 128  # counted apart, as in Redis: INFO errorstats has a line for each
SCRIPT_TIME_US = 10_000_000  # in counted steps; twice the 5 s after which Redis is BUSY, as they are only an estimate
SCRIPT_CALL_US = 15  # counted for each command of a script, besides its steps in Lua
SCRIPT_SLICE_US = 500  # Lua stops so often, and the node sees whether the turn has budget left
SCRIPT_LONG_US = 25_000  # SCRIPT KILL aborts all scripts that have run longer
SCRIPT_MEMORY_BYTES = 256 * MIB  # of one script, with garbage: a value of 32 MiB, decoded, changed and encoded again
SCRIPT_SMALL_BYTES = 8 * MIB  # only one script at a time may have more; an idle machine keeps at most half as much
SCRIPTS_RUNNING_MAX = 32  # further scripts wait, so the small ones together have no more memory than a large one
SCRIPT_MACHINES_IDLE_MAX = 16  # kept with their compiled scripts; several are needed only while scripts wait or pause
SCRIPT_ERROR_BYTES_MAX = 64 * KIB  # the text of a script's error is cut here
SCRIPTS_BYTES_MAX = 8 * MIB  # the cache of EVAL's scripts, for EVALSHA; the longest unused one is forgotten first
LOADED_SCRIPTS_BYTES_MAX = 32 * MIB  # 7,700 scripts of 4 KiB, outside of the budgets; then SCRIPT LOAD refuses the next
LOADED_SCRIPT_EXTRA_BYTES = 256  # each counts so much more, for its digest and its row
LIBRARIES_BYTES_MAX = 8 * MIB  # of all functions, outside of the budgets; a replica applies their RESTORE in one step
FUNCTION_EXTRA_BYTES = 512  # each function counts so much more, for its rows
DECLARATIONS_BYTES_MAX = 256 * KIB  # the names, descriptions and flags in one library are checked in one step
LIBRARY_LINE_BYTES_MAX = 1 * KIB  # a library's first line has its name, which errors repeat and patterns match
LIBRARY_LOAD_US = 500_000  # in counted steps, for the code that registers a library's functions; as in Redis
RUNNING_ARGUMENTS_MAX = 128  # FUNCTION STATS shows so many keys and arguments, because they travel between nodes
RUNNING_ARGUMENT_BYTES_MAX = 1 * KIB  # ... and so much of each
SCRIPT_WORK_MAX = TRANSACTION_WORK_MAX  # of a script alone, with its reads: its effects are a transaction
SCRIPT_COMMANDS_BYTES_MAX = TRANSACTION_BYTES_MAX  # the commands of one script, counted in the same way
SCRIPT_OVERDRAFT_BYTES = 64 * KIB  # when memory is full, a script may add this much beyond twice what it has freed
OVERDRAFT_SHARE = 12  # such scripts together exceed a shard's memory by at most this part of it
RESERVE_PART = 16  # history, and streams with their writers, each get this part of `limits.retained` if keys fill it
SEQUENCE_COMMANDS_MAX = 1024  # of a connection, that travel to the leader together: it runs them in some 10 ms
SEQUENCE_COMMANDS_MIN = 32  # ... and so many while it keeps sending some back, since the rest is sent again each time
SEQUENCE_GAIN_MIN = 4  # a sequence that is cut short after fewer commands has saved no round trip
SEQUENCE_LOOKAHEAD = 512  # so many commands that don't wait for each other are worth a round trip of their own
SEQUENCE_COMMAND_BYTES = 64 * KIB  # a larger command or reply takes its own way: to log it costs more than to wait
LOGGED_REPLY_BYTES = 128  # a sequence logs a read in place of its reply if that saves more than this
DEFERRED_REPLY_BYTES = 512 * KIB  # a read with a larger reply takes its own way, which encodes it in steps
SEQUENCE_REPLIES_BYTES = 3 * MIB  # an entry with more replies to sequences starts no further step: a turn encodes them
LOGGED_SEQUENCE_WORK = 4096  # a logged sequence stops after so much. This and the last two are part of the format
SCRIPT_CALL_WORK = 8  # a script counts as so many commands, in a sequence and in a route
DRAFT_WORK = SHORT_WORK_MAX  # a script with more takes the slow path, and a draft with more starts no further one
DRAFT_BYTES = 1 * MIB  # the same for arguments, for commands and for replies, which are logged
DRAFT_SCRIPT_US = 40_000  # a script that counts more time takes the slow path, because the shard's writes wait for it
DRAFT_S = 0.04  # a draft starts no further script after this time, by the clock
DRAFT_OVERDUE_S = 0.2  # ... and after this time it sends back the one that runs, or that waits for the disk
DRAFT_READ_KEYS_S = 0.005  # it waits so long for the disk to find the keys of reads; then it sends those reads back
DRAFT_FETCHES_MAX = 8  # a script that needs more reads from the disk takes the slow path
DRAFT_WAIT_S = 1.0  # scripts wait so long for the leader to apply its log; then they take the slow path
SCRIPT_TRIES = 64  # on the slow path, a script fails after so many conflicts
SCRIPT_CHECK_S = 0.05  # there, a long script is checked for conflicts so often
SCRIPT_CHECKED_NAMES_MAX = 256  # such a check covers the first names that it has used, and its commit covers all
SCRIPT_RENEWAL_S = 0.3  # a running script renews its reservations so often
SCRIPT_STAYS_S = 1.0  # a script that the leader has sent back is not sent again for so long, or it would run twice
SCRIPT_STAYING_MAX = 1024  # such scripts that a node remembers
SCRIPT_CONFLICTS_BEFORE_HOLD = 3  # reservations have stopped other writers by then, so the cause may be expiry
EXPIRY_HOLD_MS = 10_000  # expired keys are kept so long after a script's last renewal: enough for the largest commit
EXPIRY_HOLDS_MAX = 256  # in a shard: the scripts that run at once on eight nodes. Further ones run without a hold
SCRIPT_RESERVATION_S = 1.0  # writes wait so long for a short script whose node has died
SCRIPT_RESERVATION_S_MAX = 4.0  # the same for a long script; below the usual timeout of clients
CLIENT_NAME_BYTES_MAX = 256
SESSIONS_MAX = 50_000  # connections of a node; each costs some 10 KiB with its buffers
HUNG_UP_S = 10.0  # what a client has sent before it hung up is dropped if it makes no progress for so long
CLIENT_PAUSE_S_MAX = 3600  # the longest CLIENT PAUSE: clients wait, and their input is held
AUTHENTICATION_DEADLINE_S = 10.0  # where users are configured, a connection that has not authenticated is closed then
CLOSE_LINGER_S = 30.0  # a client that is refused while it is sending is heard so long, so that it reads the reason
LINGER_BYTES_MAX = 1 * GIB  # so much of that client's input is thrown away
LINGERING_MAX = 256  # so many such clients may linger; for one more the oldest is closed

# --- what is in flight ------------------------------------------------------------------------------------------------
SESSION_INFLIGHT_COMMANDS_MAX = 65_536  # then its socket is not read until some are answered
SESSION_INFLIGHT_BYTES_MAX = 32 * MIB
UNDER_WAY_S = 0.2  # a shard has as much of a node's writes under way as it gets done in this time
# The least that may be under way in all shards: some 400 small writes, which one round trip may take.
UNDER_WAY_BYTES_MIN = 256 * KIB
SESSION_INFLIGHT_WORK = 1024  # of a connection's writes that are not plain, each by the last measured one of its kind
UNMEASURED_WORK = 256  # such a write counts so much until one of its kind is measured: 4 are in flight
MEASURED_WORK_MIN = 8  # ... and afterwards at least so much: 128 are in flight
GATED_TICKS_MAX = 10  # after so many ticks that have all met a paused entry, the next entry waits for a tick
COPIED_BYTES_OF_WRITE = 4 * KIB  # to copy and hash so many stored bytes for a reply takes as long as a small write
FIELDS_OF_WRITE = 32  # so many names and values of stored entries are read in the time of a small write
COPIED_FIELDS_MAX = 65_536  # names and values that one operation hands out again, as one entry may have: some 40 ms
WRITE_BYTES = 512  # what a write costs beside its payload, in memory and in work
NODE_INFLIGHT_BYTES_MAX = 256 * MIB  # publishes waiting for a commit on one node; then -BUSY
OUTBOX_HIGH_BYTES = 1 * MIB  # a client's socket buffer, above which the socket counts as full
OUTBOX_LOW_BYTES = 256 * KIB  # below this the socket is no longer full. Also the most messages in one write
SUBSCRIBER_BACKLOG_BYTES = 48 * MIB  # encoded messages that may wait for one subscriber; Redis allows 32 MiB
RECENT_EPHEMERAL_BYTES = 1 * MIB  # names of channels with recent messages of durability none, kept to report losses
OUTBOX_REPLIES_BYTES_MAX = 80 * MIB  # one reply: 64 MiB and their framing. Also a web client's unread output
SMALL_REPLIES_BYTES = 64 * KIB  # a transaction may have so much, however large the other replies of its entry are
OUTBOX_UNREAD_BYTES = 8 * MIB  # after so much output to a full socket, only plain writes start: their replies are small
LAST_OUTPUT_BYTES_MAX = 96 * MIB  # unread output kept for all dropped clients, as their reason is behind it: any reply
READ_AHEAD_AFTER_S = 0.25  # a client that reads nothing for so long may be stuck in sending; above most round trips
BEHIND_READ_BYTES = 256 * KIB  # read from a window for one lagging subscriber in one turn
BEHIND_CURSORS_MAX = 16_384  # channels of its patterns in which one slow subscriber may lag; then it is disconnected
BEHIND_REPORTED_S = 2  # a client is shown as behind if a message has waited so long, far more than a round trip
BEHIND_VISITS_MAX = 256  # a slow subscriber is served in so many channels a turn: each costs some microseconds
SESSION_READS_PENDING_MAX = 1024  # they share a read index, and take some 5 ms. OUTBOX_HIGH_BYTES bounds their replies
RECEIVERS_CACHE_CHANNELS_MAX = 1024  # channels whose count of receivers by patterns is kept until a change
RECEIVERS_PER_TURN = 256  # subscribers whose sockets are written in one turn, 8 us each; the others in the next ones
RECEIVERS_BYTES_PER_TURN = 8 * MIB  # a turn writes to no more subscribers after so many bytes: 2 ms
PATTERN_BYTES_PER_TURN = 64 * MIB  # each pattern that matches gets a copy of a message; further ones get a cursor
PATTERN_CACHE_CHANNELS_MAX = 65_536  # channels whose matching patterns are remembered (at most twice as many)
ANSWER_BYTES_MAX = 8 * MIB  # a node's answer to PUBSUB CHANNELS or NUMPAT; above it the asker gets an error

# --- a trace (runtime/tracing/) ---------------------------------------------------------------------------------------
TRACE_S_MAX = 60.0  # the longest time that one trace records
TRACE_BYTES_MAX = 32 * MIB  # a node keeps so many bytes of records; then it records no more
TRACE_PART_BYTES = 1 * MIB  # a node hands out so much at once: more would hold up the other traffic between nodes
TRACE_SILENCE_S = 5.0  # a trace ends if nobody has asked about it for so long

# --- what all clients of a node make it hold --------------------------------------------------------------------------
REQUEST_BYTES_MAX = TRANSACTION_BYTES_MAX  # a transaction or a script's commands; less on a small machine
REQUEST_BYTES_MIN = MESSAGE_BYTES_MAX + MIB  # every node takes the largest message
CLIENT_MEMORY_BYTES_DEFAULT = 1 * GIB  # unfinished and waiting commands, unread replies; less on a small machine
CLIENT_MEMORY_BYTES_MIN = 2 * SESSION_INFLIGHT_BYTES_MAX  # half of it lets one client finish its largest input
CLIENT_MEMORY_SMALL_BYTES = 16 * KIB  # a connection that holds less is not counted, and never held back
CLIENT_MEMORY_WEIGHED_MAX = 256  # connections that are weighed again in one turn: half a millisecond
CLIENT_MEMORY_CHECK_S = 0.1  # the time between two checks while there is enough memory
CLIENT_MEMORY_WARNING_S = 60.0  # status and log report for so long that a client was disconnected for its memory
CLIENT_MEMORY_FINISH_S = 10.0  # the time to finish a begun command or MULTI, once memory is short and others wait

# --- time -------------------------------------------------------------------------------------------------------------
TICK_S = 0.1  # Raft's tick, and the resolution of all deadlines of commands
ELECTION_TICKS = 10
ELECTION_BACKOFF_S_MAX = 3.2  # futile elections back off up to here, for delays that no measurement shows
HEARTBEAT_TICKS = 1
PROMISE_S = 0.06  # a voter elects nobody for so long. On average a failover waits no longer for that than for a tick
CLOCK_DRIFT_MAX = 0.1  # leases are safe while each node's clock is at most so much too fast or too slow
READ_LEASE_S = 0.048  # a leader relies on a promise for so long; the rest is the margin for drift
READ_LEASE_RENEW_S = 0.024  # a read renews a lease of this age, which leaves as long for the round trip
LEAVE_MS_DEFAULT = 60_000  # a node that stops waits so long for another one to come back, and for its clients to go
COMEBACK_TICKS = 40  # a restarted node that may have forgotten something lets the others elect without it that long
CHANGE_DEADLINE_S = 5.0  # for a change of members: an election fits in, and an operator does not doubt yet
FAILOVER_WAIT_S = 10.0  # by default a command waits so long while a majority is in reach: several elections fit in
COMMAND_DEADLINE_S = 0.8  # ... and so long without one, or for other nodes' answers. By ticks, that is within a second
LONG_WRITE_GRACE_S = 30.0  # a long transaction that was sent waits at least so long: it may take seconds to travel
PEER_UNHEARD_S = 1.5  # peers send at least once a second. One that is silent for longer counts as out of reach
CUT_OFF_S = 0.8  # a node without a majority for so long is cut off; a link that was reset is back sooner
EDGE_CUT_OFF_S = 2.0  # the same for an edge, which first tries the other homes
UNFIT_S = 2.0  # a node that cannot deliver for this long, while another node can, sends its listeners away
FROZEN_S = 2.0  # if a process did not run for this long, its clients may have resent their commands elsewhere
ADVERTISED_SILENT_S = 2.0  # Sentinel and CLUSTER replies leave out a node that has been silent for this long
SEND_AWAY_S = 1.5  # an unfit process spreads the disconnection of its listeners over this time
SEND_AWAY_PER_TICK_MIN = 200  # a smaller crowd leaves at once
RELINK_S = 2.0  # after a start or a freeze, a process has so long to make its links before a command fails
DRAIN_CLIENTS_S = 15.0  # a node that was removed has so long to send its clients to others
DISK_HANGS_S = 1.0  # a flush that takes longer: then other nodes lead, if a majority's disks are much faster
SLOW_FLUSH_S_MAX = 15.0  # timeouts follow a majority's flushes up to here. Commands have failed by then, by default
FULL_HANDOVER_S = 2.0  # writes wait so long for a leader with a full disk to hand over: two tries
CLOCK_APART_MS = 1000  # a node whose wall clock is further from the others' says so; NTP keeps milliseconds
CLOCK_LEADER_APART_MS_MAX = 10_000  # a node whose clock is further off leads no shard, if another node can
CLOCK_IN_STEP_MS = 10  # TIME shows a wall clock that is so near to the cluster's time, and otherwise the latter
CLOCK_STEP_MS = 2000  # a shard follows a larger correction of the majority's clocks at once, a smaller one slowly
CLOCK_JUMPS_MAX = 64  # forward steps that a shard leaves out of its messages' age; the smallest is forgotten first
CLOCK_GAP_S = 2.0  # a turn comes every TICK_S. After a longer gap than this, a node asks the others for the time
CLOCK_ENTRY_S = 10.0  # a shard with something to expire gets an entry with the time at least this often

# --- what a node remembers of the past (core/journal/) ----------------------------------------------------------------
JOURNAL_BYTES_DEFAULT = 64 * MIB  # minutes of a busy node; an entry of a hundred messages takes some 100 bytes
JOURNAL_PAGE_BYTES = 64 * KIB  # the journal drops its oldest page as a whole
JOURNAL_REFUSALS_MAX = 4096  # so that a client that is refused again and again lets nothing else be forgotten
WEB_REFUSALS_MAX = 2048  # of web clients and backends, in all apps: 1 MiB, or 8 MiB if all texts are at their limits
APP_REFUSALS_MAX = 100  # those of one app, so that a flood there lets no other app's be forgotten
REFUSAL_SERIES_MAX = 4096  # counters of refusals by app and reason. Further reasons of an app count as "other"
REFUSAL_REASON_BYTES = 3 * KIB  # it may have the string that had to be signed, with a member's info
EXPLAINED_MAX = 200  # subscribers that did not get a message: so many of a node are named

# --- hashes, sets, sorted sets and lists ------------------------------------------------------------------------------
COLLECTION_ELEMENTS_MAX = 16 * 1024 * 1024  # a key with so many takes no more; LREM searches a list in one step
POPPED_ELEMENTS_MAX = 262_144  # consecutive elements, whose reply is measured and hashed in one step: up to 0.5 s
PICKED_ELEMENTS_MAX = 16_384  # an SPOP that leaves some picks each: 100 ms. Below level 10 the limit of all pops
POPPED_BYTES_MAX = 32 * MIB  # what it has removed must fit into a reply
POP_GRACE_S = 5.0  # a blocking pop waits at least so long for a leader, or for its outcome, even at a cut-off node
POP_PRECEDENCE_S = 0.1  # a read waits so long for the pops of blocked clients
WAITER_TIE_S = 0.04  # waiters that began closer together compete freely, so that a busy queue seldom waits for a report
WAITERS_STRICT_MAX = 8  # if more can be served at once, throughput matters more than who receives which element
WAITER_STRICT_S = 0.1  # enough for that many commits, unless the disks are slow
WAITER_PATIENCE_S = 0.3  # a healthy node needs about one round trip to put its pop into the log
WAITERS_REPORTED_MAX = 512  # a node reports so many waiters of a key to its peers, which bounds a report's cost
REPEATED_PICKS_MAX = 1024 * 1024  # a negative count of SRANDMEMBER and its like, which no stored size bounds
SCORE_BYTES_MAX = 2 * KIB  # the text of a score; any double can be written out exactly in 1,077 bytes
SCAN_MATCH_US_MAX = 128_000  # the estimated time of MATCH for one element of a collection, which may have 32 MiB
ELEMENTS_PER_WRITE = 8  # to add or remove so many strings takes as long as a small write
CHUNK_ELEMENTS = 512  # one step of a long read, or one record of a snapshot
ELEMENT_CHUNK_BYTES = 256 * KIB  # such a chunk, or a page of a scan, ends with the element that reaches this size

# --- RESTORE. An unpacked value may count as much as a request (core/model/request_budget.py) -------------------------
RESTORE_ELEMENT_BYTES = 32  # each string, score or entry counts so much more, as an element in a transaction does
RESTORE_NAME_BYTES = 128  # the same for the name of a group, a consumer or a producer, which has an object
RESTORE_PART_BYTES = 32 * KIB  # one step builds the items that count so much: at most 4 ms
RESTORE_SHORT_BYTES = 128 * KIB  # such a value is unpacked in one turn, and applied in one

# --- set algebra, bitmaps and HyperLogLogs. A write is applied in one step. To change its limits needs a level --------
SOURCE_KEYS_MAX = 4096  # keys that one command combines: PFMERGE takes 20 us for each
COMBINED_ELEMENTS_MAX = 128 * 1024  # members that ZUNIONSTORE and its like read or look up: some 300 ms
COMBINED_BYTES_MAX = 32 * MIB  # the bytes of those members, which are hashed and copied
COMBINED_MEMORY_MAX = 128 * MIB  # a result that a read has to hold: about a million members
BITOP_BYTES_MAX = 256 * MIB  # all sources of one BITOP: some 100 ms
BIT_FIELDS_MAX = 4096  # subcommands of one BITFIELD: each may copy a piece of its string, in some 15 us

# --- entries, snapshots and the log -----------------------------------------------------------------------------------
ENTRY_BYTES_TARGET = 256 * KIB  # a turn's batch is cut here: apply time of one entry stays near a millisecond
OPERATION_BYTES_MAX = 136 * MIB  # one operation of the log: the largest transaction, with its watched keys
LARGE_WRITE_BYTES = 2 * MIB  # a batch, entry or frame that holds up heartbeats; above a full message of small entries
LARGE_WRITE_TICKS = 50  # a node allows for so long after each: a busy machine takes seconds to copy and flush one
LARGE_WRITE_SLOWDOWN = 4  # meanwhile peers and the disk get so many times as long; heartbeats stay within a timeout
LINGER_S = 0.001  # a group commit waits this long for more writes
LONG_LINGER_S = 0.003  # or this long, if all clients waited for the last commit: 50 need that to come back
LONG_LINGER_BACKOFF_S = 0.05  # after a futile long linger, there is no other for this long
LONG_LINGER_WRITES_MIN = 8  # after a smaller commit, it may be chance that nothing arrived during it
COMMIT_BYTES = 64 * KIB  # a commit of this size begins at once; each write counts WRITE_BYTES more than its payload
COMMIT_WAIT_S = 0.005  # writes wait this long for the commit in flight; then the next one overlaps it
RAFT_MESSAGE_BYTES_MAX = 1 * MIB  # raft-rs max_size_per_msg
RAFT_INFLIGHT_MESSAGES_MAX = 64
MEMORY_FLUSH_S = 0.005  # entries of durability `memory` wait so long for their flush, to share it
# So many commits of durability `memory` may be ahead of the disks. Further ones begin only every COMMIT_WAIT_S.
EARLY_COMMITS_MAX = RAFT_INFLIGHT_MESSAGES_MAX // 2
SENDERS_MAX = 65_536  # nodes and gateways whose last batch a leader remembers, in all shards together
RAFT_UNCOMMITTED_BYTES_MAX = OPERATION_BYTES_MAX + 32 * MIB  # other writes go on beside the largest one
RAFT_COMMITTED_BYTES_PER_READY = 4 * MIB
PEER_FRAME_BYTES_MAX = 144 * MIB  # a raft message may carry the largest entry, twice framed
COUNTS_PAUSE_S = 0.02  # the subscriptions of web clients wake each peer at most so often
COUNTS_FRAME_COST = 256 * KIB  # the subscriber counts of one frame take so much memory: some 1,700 names, 2 ms
COUNTS_FRAME_BYTES_MAX = COUNTS_FRAME_COST + CHANNEL_BYTES_MAX + PATTERN_BYTES_MAX  # the last name may pass that
COUNTS_WATCH_S = 1.0  # a node checks so often that it has missed none of a peer's subscriber counts
COUNTS_REFILL_S = 10.0  # counts that did not fit are asked for again at most so often
REMOTE_COUNTS_PART = 4  # other nodes' counts may take a quarter as much as limits.client_memory: 1.8 million names
RELAY_BYTES_TARGET = 1 * MIB  # the size of a frame with messages of durability none, which are not kept
RELAY_BACKLOG_BYTES_MAX = 8 * MIB  # if so much waits for a peer, no more are added, so that Raft's messages still pass
ASK_BACKLOG_BYTES_MAX = 64 * MIB  # if so much waits for a peer, it gets no questions, and empty answers
# The unsent bytes for a peer that does not read; then its link is made anew. Only the largest entries get near it.
PEER_OUTBOX_BYTES_MAX = 832 * MIB
APPLIED_PER_TURN = 1024  # publishes and writes that a node applies in one turn, and what is left of the last entry
UNAPPLIED_BYTES_MAX = 32 * MIB  # committed entries of a shard that wait for their turn
PREFETCH_BYTES_MAX = 16 * MIB  # of cold messages that one entry waits for; it reads the rest on the event loop
PREFETCH_JOBS_MAX = 32  # likewise the fetches that it waits for, one after the other
SUBSCRIBE_AT_ONCE_US = 100_000  # a SUBSCRIBE with more estimated work takes several turns, and confirms after the last
WRITE_ITEMS_MAX = 1024  # keys or ids in one step of a write; a command with more takes several steps
CHANNELS_LISTED_MAX = 10_000  # one BUS.CHANNELS lists so many channels
SCAN_NAMES_PER_STEP = 1024  # about so many channels or keys in memory are one page of a scan
SCAN_RECORDS_MAX = 256  # of the catalog, in one page: 2 ms to decode
SCAN_SEEK_RECORDS = 16  # a seek in the catalog takes as long as to pass over so many records
SCAN_PREFIXES_MAX = 16  # a shard remembers where so many have no stream on disk. Each new stream is compared with all
SCAN_KEYS_MAX = 4096  # one SCAN examines so many keys, whatever its COUNT: 2 ms
ADD_TRIMS_MAX = 64  # entries that groups are asked about (DELREF, ACKED) when one XADD trims: 0.5 ms
SNAPSHOT_CHUNK_BYTES = 256 * KIB
LOG_TRAILING_BYTES = 256 * MIB  # log that a node keeps behind its snapshots: a restarted peer catches up from it
LOG_TRAILING_S = 600.0
RESTORE_GAPS_MAX = 64  # a shard has one gap for each time that it was restored from a backup
RESUME_AHEAD_MS_MAX = 10_000  # a client may take its own clock for an id. One further ahead is of an earlier cluster
RESTORE_GAP_AHEAD_MS = 10_000  # a restored shard's time begins so far ahead of the clocks: above all ids given before
DISK_RESERVE_BYTES = 64 * MIB  # below this free space publishes are refused, so that Raft itself can still write
DISK_RESERVE_FILES = 16  # the same for free inodes: the log and snapshots need new files before old ones go

# --- the Python client ------------------------------------------------------------------------------------------------
CLIENT_INFLIGHT_BYTES_MAX = 8 * MIB  # commands not answered yet; then publish waits, in the order of the calls
CLIENT_BUFFER_HIGH_BYTES = 4 * MIB  # received and not taken yet by the program; then the socket is not read
CLIENT_BUFFER_LOW_BYTES = 1 * MIB  # below this the socket is read again
HUB_WINDOW_COUNT_MAX = 4096  # newest messages of a channel that a hub keeps for its readers; slower ones read history
HUB_WINDOW_BYTES_MAX = 1 * MIB  # the payloads of those messages, unless a single one is larger
GROUP_RETRIES_MAX = 10_000  # failed messages that wait at one consumer, a task each. It then waits with them
GROUP_RETRY_DELAY_S_MAX = 300  # the delay doubles up to this, so that work resumes soon after a long outage
DEAD_LETTER_ERROR_LENGTH_MAX = 1000  # an exception's text may hold a whole response. The consumer logs all of it
HUB_READS_MAX = 8  # readers of a hub that read history at once, over a connection each: many may come back together
CLIENT_PAGE_BYTES_TARGET = 1 * MIB  # one page of a history read; far below OUTBOX_REPLIES_BYTES_MAX
CLIENT_EPHEMERAL_CHANNELS_MAX = (
    65_536  # so many channels of durability none are remembered: each costs only one refusal
)
WRITER_BATCH_BYTES = 256 * KIB  # a batch is full from here on. Every node takes that with the largest message
WRITER_BATCH_MESSAGES_MAX = 4096  # a node applies them in one step
WRITER_BATCHES_MAX = 16  # of one writer, not stored yet; then append waits
WRITER_BUFFER_BYTES = 1 * MIB  # the same in bytes: minutes of a model's tokens
WRITER_OUTAGE_S_MAX = 300.0  # a batch is repeated so long, which outlasts a cluster's restart; then its attempt fails
CLIENT_BACKOFF_MIN_S = 0.02  # between tries to reach a node; doubles up to the max, with jitter
CLIENT_BACKOFF_MAX_S = 0.5  # below an election's time, so that a client is back soon after one

# --- the outbox in an application's database --------------------------------------------------------------------------
SQL_OUTBOX_DATA_BYTES_MAX = 1_000_000  # of an event: 100 times Pusher's limit, and within the smallest node's request
SQL_OUTBOX_NAME_LENGTH_MAX = 64  # every event carries it
SQL_OUTBOX_BATCH_ROWS_MAX = 1000  # a node applies them in one step
SQL_OUTBOX_POLL_ROWS_MAX = 20_000  # a poll passes over deleted rows until a vacuum, so a backlog needs few
SQL_OUTBOX_PENDING_MAX = 1000  # ids in a position. A page that gets so many loads again for the events beyond them
SQL_OUTBOX_STATEMENT_S = 20  # a relay abandons a statement after this time, and reconnects
SQL_OUTBOX_PROBLEM_BYTES_MAX = 600  # of the reason why a relay cannot work. The relay shortens a longer one
RECEIPTS_MAX = 1024  # outboxes of a cluster. A receipt has some 400 bytes, or up to 16 KiB if all its rows are refused
RECEIPT_NAME_BYTES_MAX = 400  # an app's prefix, and the name of its outbox
RECEIPT_TOKEN_BYTES_MAX = 64  # a relay's has 16
RECEIPT_ROWS_MAX = 1024  # of a batch that a node takes: one step of work
RECEIPT_REASONS_MAX = 32  # different error texts in a receipt. Only those that state a message's size are ever so many

# --- the bridge to a Redis --------------------------------------------------------------------------------------------
BRIDGE_HELD_BYTES_MAX = 256 * MIB  # held messages from Redis that Riverbus does not take; Redis would keep 32 MiB
BRIDGE_HELD_HIGH_BYTES = 64 * MIB  # held messages that Redis does not take; then Riverbus keeps the others
BRIDGE_HELD_LOW_BYTES = 16 * MIB  # below this the bridge reads messages again
COPY_BATCH_KEYS = 500  # keys that `riverbus copy` asks about in one round trip
COPY_PIECE_BYTES = 1 * MIB  # what it aims to read at once: far below the smallest node's request
COPY_PIECE_ELEMENTS = 1000  # of one read or write, so that it stalls neither server
COPY_READ_BYTES_MAX = 8 * MIB  # it drops a reply of several elements at this size, and asks for fewer
COPY_WEIGHED_ELEMENTS_MAX = 100_000  # MEMORY USAGE visits each element, and would stall a Redis for more
COPY_LARGE_AT_ONCE = 16  # streams and large keys under way, each with a piece in memory: they share their commits
COPY_REMEMBERED_BYTES_MAX = 4 * MIB  # names of keys that differ, about 30,000; with more, it reads all keys again
COPY_TOLERANCE_MS = 1000  # times that differ by less are equal: they are read and set over a network
COPY_RETRY_S = 60.0  # for a side that does not answer: several elections, or a restart
COPY_ATTEMPTS_MAX = 5  # for a key, after a lost connection or another client's write to it
COPY_NAMED_MAX = 1000  # keys that its report names for each reason; the others are counted

# --- what operators see -----------------------------------------------------------------------------------------------
PULSE_SECONDS = 300  # a node remembers so many seconds for charts: 30 KiB
CHANNELS_FOUND_MAX = 200  # the console shows so many of the channels that match
HISTORY_SHOWN_MAX = 200  # messages of a page of history in the console
HISTORY_EXAMINED_MAX = 100_000  # so many messages are searched for a text: some 50 ms of a node's time, over many turns
TEXT_SHOWN_BYTES = 4 * KIB  # so much of each message is shown
TEXT_WHOLE_BYTES = 1 * MIB  # so much is shown of a message that is opened: JSON may write a byte as 6
KEY_SEARCH_US = 100_000  # one request searches keys for so long, over many turns: some 70,000 of those in memory
KEY_PAGE_BYTES = ELEMENT_CHUNK_BYTES  # a page of keys, or of a key's contents, ends at this size: it is one step
KEY_PARTS_SHOWN_MAX = 100  # the groups of a stream, and the fields of an entry
SUBSCRIBERS_SHOWN_MAX = 100  # for one channel at one node
PENDING_SHOWN_MAX = 100  # entries of a group

# --- the debug log of an app, at each process (core/pusher/debug_log.py) ----------------------------------------------
DEBUG_LEASE_S = 20.0  # recording ends so long after the last poll: a watcher may wait 10 s for a node that hangs
DEBUG_WATCHES_MAX = 32  # apps and filters that are watched at a time: each record is tried against all
DEBUG_WATCH_BYTES = 1 * MIB  # the newest records of one watch
DEBUG_RECORDS_PER_SECOND = 200  # of each kind in a watch: more than anybody reads, and 2 ms of work
DEBUG_RECORD_BYTES = 4 * KIB  # each time this size counts as one more record
DEBUG_PAYLOAD_BYTES = 32 * KIB  # so much of an event is kept: data of the default limit fits, with its escapes
DEBUG_ANSWER_BYTES = 1 * MIB  # a node and its gateways share this in one poll; the rest waits for the next one
DEBUG_ABSENT_MAX = 512  # a cursor keeps the positions of so many processes that gave no answer: 15 KiB
DEBUG_HOOK_BODY_BYTES = 1 * KIB  # so much of a webhook's answer is shown
DEBUG_CHANNELS_SHOWN_MAX = 100  # of one connection that the search finds

# --- keys -------------------------------------------------------------------------------------------------------------
GROUPS_PER_STREAM_MAX = 1024  # each is examined when an entry is deleted by ACKED or DELREF
GROUPS_ASKED_MAX = 16_384  # ids times groups in one step with ACKED or DELREF: some 30 ms
CONSUMERS_PER_GROUP_MAX = 65_536  # kept until XGROUP DELCONSUMER; a snapshot copies those of a group at once
READ_GROUP_BYTES_MAX = 16 * MIB  # of entries in one XCLAIM, XAUTOCLAIM or step of XREADGROUP, unless one is larger
ATTEMPTS_PER_CLAIM = 10  # pending entries that XAUTOCLAIM examines for each one that it may claim
# BUS.ACK drops at most one chunk for each id, as a message fills no more than one. It also drops so many chunks that
# a slow group had held up. An entry may have thousands of such commands, and a chunk takes 5 us.
ACK_MORE_CHUNKS = 4
ACK_CHUNKS_WITHOUT_IDS = 256
REPEATS_MAX = 8  # keys of XREADGROUP, or ids of XCLAIM, that are given again: every replica copies entries for each
READ_GROUP_ENTRIES_MAX = 65_536  # the new entries that one command hands out: 10 ms to apply, 100 ms to reply
READ_GROUP_NEW_MAX = 4096  # new entries in one step of XREADGROUP
READ_GROUP_PENDING_MAX = 4096  # the pending entries of one command, which are moved one by one: some 50 ms to apply
IDMP_DURATION_S_DEFAULT = 100  # XADD IDMP: as Redis 8.6
IDMP_SIZE_DEFAULT = 100  # keys of one producer: as Redis 8.6
IDMP_DURATION_S_MAX = 86_400  # the most that XCFGSET takes: as Redis 8.6
IDMP_SIZE_MAX = 10_000  # the same for the keys of one producer
IDMP_PRODUCERS_MAX = 262_144  # of one stream, within its window: 140 MiB or more. Then a new one is refused
OLD_IDMP_PRODUCERS_MAX = 1024  # below level 11, where the longest silent one is forgotten instead
STREAM_PRODUCERS_MAX = 262_144  # over HTTP, for as long as a stream lasts: some 35 MiB. Then a new one is refused
STREAM_RECORD_PRODUCERS = 64  # so many fit into its record, and leave memory with it. Below level 11 it keeps no more
STREAM_HEADER_BYTES_MAX = 256  # a content type, Producer-Id or Stream-Seq, which are in that record too
STREAM_MESSAGES_MAX = 262_144  # of one request, applied in one step: the official producer's 1 MiB, at 4 bytes each
STREAM_MESSAGES_PER_WRITE = 16  # to apply so many takes as long as one small write
STREAM_TTL_S_MAX = 100 * 366 * 24 * 3600  # a sliding TTL: far from where an expiry in milliseconds would overflow
LEASE_MS_DEFAULT = 20_000  # readers learn of a dead writer by then. A living one renews four times as often
LEASE_MS_MIN = 1000  # the leader checks once a tick
LEASE_MS_MAX = 86_400_000  # also of the wait for a retry. The stream's key stays in memory meanwhile
LEASE_WAIT_MS_MAX = 20_000  # for news of a lease: proxies wait 30 s or more for a response
LEASE_STREAMS_MAX = 65_536  # in a shard: the reply to each renewal lists their writers
LEASE_RELEASES_MAX = 64  # in one renewal, whose header names them
LEASE_WAITS_MAX = 16_384  # renewals that wait at one HTTP port: a quarter of a gateway's requests. More don't wait
WRITER_ID_BYTES_MAX = 64  # also of a lease's id
WRITER_PREDECESSORS_MAX = 8  # a stream knows the delayed take of so many earlier attempts
WRITER_STEPS_MAX = 1024  # of an answer: their marks take 24 KiB of its record
WRITER_REPLACED_MESSAGES_MAX = COMMAND_WORK_MAX  # a repeated step deletes so many in one turn
WRITER_TTL_MS_DEFAULT = 86_400_000
IDLE_STREAMS_BYTES = 32 * MIB  # for the streams that a node times for `stream_idle`: some 130,000. Others wait
STREAM_PAGE_BYTES = 1 * MIB  # of the entries of one read over HTTP, unless a single one is larger
STREAM_PAGE_ENTRIES_MAX = 8192  # each is checked and framed on its own: some 10 ms in all
CHAT_INLINE_BYTES_MAX = 256 * KIB  # a larger message of a conversation gets its own stream: every request reads the log
CHAT_MESSAGE_BYTES_MAX = 48 * MIB  # of a question with its files: with escapes it fits a stream's default size
CHAT_LOG_BYTES_MAX = 64 * MIB  # a longer log takes no more turns, as over HTTP
CHAT_ERROR_CHARACTERS_MAX = 10_000  # of a failure's text for pages, which the log keeps. The rest is cut
PUBLISH_KEYS_MS = 5 * 60 * 1000  # BUS.PUBLISH KEY: far longer than any client retries
PUBLISH_KEYS_MAX = 131_072  # a shard accepts this many keys even if its memory is full; below level 15 it keeps no more
PUBLISH_KEYS_PART = 2  # idempotency keys of publishes may take this part of a shard's memory; then new keys are refused
PUBLISH_STRETCHES_MAX = 131_072  # BUS.PUBLISHRUN: runs that a shard remembers, some 250 bytes each; the oldest go first
PUBLISH_PRODUCERS_MAX = 262_144  # of runs, within a shard's window: some 100 MiB. Then a new one is refused
PUBLISH_PRODUCERS_MIN = 16_384  # a shard takes so many even if keys fill its memory. Below level 11 it keeps no more
PUBLISH_WINDOW_MS_MIN = 1000  # the shortest window of a rule: longer than a command's deadline
PUBLISH_WINDOW_MS_MAX = 24 * 60 * 60 * 1000  # the longest one: the counts above would make more meaningless

# --- subscribers with a durable name ----------------------------------------------------------------------------------
DURABLE_NAME_BYTES_MAX = 128  # behind `durable:`; it stands in the log with every cursor
DURABLE_KEEP_MS_DEFAULT = 10 * 60 * 1000  # a cursor outlives its connection so long; twice the history's default age
DURABLE_SAVE_MS_DEFAULT = 250  # cursors are saved no more often; a node's death may double so much
DURABLE_SAVE_BYTES_TARGET = 128 * KIB  # a node saves so many bytes of cursors in a shard at once, the rest next time
DURABLE_NAMES_MAX = 16_384  # the names with a cursor in a shard; the longest unused one is forgotten first
DURABLE_CURSORS_MAX = 65_536  # for a shard: a snapshot copies references to them at once, in a millisecond or two
DURABLE_BYTES_MAX = 64 * MIB  # the memory of a shard's cursors, with the exact offsets of patterns
DURABLE_CURSORS_PER_NAME_MAX = 1024  # in one shard
DURABLE_LAPSED_MAX = 65_536  # expired or evicted cursors of a shard that still cause a gap: 16 MiB, in no budget
DURABLE_TARGETS_MAX = 1024  # channels, patterns and shard channels of one connection with a durable name
DURABLE_CONNECTIONS_MAX = 8  # below level 3, the offsets of so many connections of one name are remembered
DURABLE_EXACT_MAX = 256  # a pattern saves the exact offset of so many channels a shard; with more, some come twice
DURABLE_OPEN_S = 5.0  # a SUBSCRIBE waits so long for its cursors; then the client had better try another node
DURABLE_LEAVE_S = 5.0  # UNSUBSCRIBE gives an offset up so much later: clients of a cluster subscribe again elsewhere
DURABLE_LEFT_MAX = 65_536  # offsets of a node that wait for this: 20 MB. Of more, each is given up at once
# An offset is also given up at once if its name has more cursors in a shard, so that the name loses none that it needs.
DURABLE_LEAVE_CURSORS_MAX = 768
DURABLE_SCAN_CHANNELS = 4096  # a turn searches so many channels for what a pattern's subscriber missed: 1 ms
DURABLE_SCAN_CURSORS = 2048  # the search goes on only while fewer channels than this wait to be read
DURABLE_FLIGHTS_MAX = 4096  # writes to a subscriber that its kernel has not acknowledged, kept apart

# --- users and their rights -------------------------------------------------------------------------------------------
ACL_NAME_BYTES_MAX = 256  # a user's name; it stands in every line of CLIENT LIST
ACL_USER_BYTES_MAX = 64 * KIB  # a user's rules, as ACL LIST prints them
ACL_USERS_MAX = 10_000  # made by ACL SETUSER; each is some KiB on every node
ACL_STATE_BYTES_MAX = 8 * MIB  # the rules of all those users together
ACL_MEMO_BYTES_MAX = 16 * MIB  # remembered rights of all restricted users, by command and name: some 60,000
ACL_LOG_ENTRIES_MAX = 128  # as Redis' acllog-max-len
ACL_LOG_TEXT_BYTES_MAX = 512  # a key, or a user's name that a stranger gave, in one entry
PASSWORD_BYTES_MAX = 4 * KIB  # AUTH refuses a longer password without hashing it
ADDRESSES_MAX = 16_384  # failed logins and connections are counted for so many; the oldest is forgotten first
FAILED_LOGINS_MAX = 100  # for one user and address within FAILED_LOGINS_S; generous to programs, hopeless for guessing
FAILED_LOGINS_S = 60.0
PASSWORD_CHECKS_MAX = 32  # slow (scrypt) checks at once: some 16 MiB and 50 ms each, on one thread
TLS_HANDSHAKES_MAX = 1024  # TLS handshakes that wait for their client; for one more the oldest is closed
TLS_HANDSHAKE_S = 10.0  # for each step of the client. Time in the port's queue does not count
TLS_STALLED_S = 2.0  # a client that has not finished its handshake after this time no longer holds up the queue
TLS_QUEUE_MAX = 16_384  # hellos that wait for a port's answer: some seconds of work, and about 3 KiB each
PROXY_HEADERS_MAX = 1024  # a port's connections that wait for a balancer's header; for one more the oldest is closed
PROXY_HEADER_S = 10.0  # as for a login, because a balancer may hold the header back until its client sends
PROXY_HEADER_BYTES_MAX = 4 * KIB  # it should fit one segment of 536 bytes; the rest is room for unusual TLVs
CERTIFICATES_POLL_S = 10.0  # how often TLS files are checked for a change

# --- links between nodes ----------------------------------------------------------------------------------------------
NODES_MAX = 64  # members of a cluster; a HELLO names them all
HANDSHAKE_FRAME_BYTES_MAX = 4 * KIB  # all that a stranger can make a node buffer
HANDSHAKE_DEADLINE_S = 5.0
HANDSHAKES_MAX = 64  # connections that have not proved themselves yet; for one more the oldest is closed
JOIN_RETRY_S = 1.0  # the time between two tries to be let into a cluster
VISITOR_S = 15.0  # an operator sees a refused node for so long: it asks again much sooner
VISITORS_MAX = 32
HASH_EVERY = 512  # a replica remembers its hash after every so many entries: busy nodes are never at the same one
HASHES_MAX = 16  # so replicas can be compared while they are some thousand entries apart
PEER_CONNECT_S = 2.0  # shorter than TCP's second SYN retry, so that a healed partition is noticed soon
PEER_RECONNECT_MIN_S = 0.05
PEER_RECONNECT_MAX_S = 1.0
PEER_PING_S = 1.0
PEER_SILENCE_S = 3.0  # a link that said nothing for so long is half open: dropped and made anew
SNAPSHOT_FETCH_STALL_S = 10.0  # a bulk connection on which nothing moves is given up
SNAPSHOT_FETCH_RETRIES = 3  # the fetch is tried again so often, from where it ended; then it has failed
SNAPSHOT_TREES_MAX = 65_536  # that a peer may offer with one snapshot; compaction leaves far fewer
FETCHED_TREES_KEPT_S = 15.0  # after a fetch, for the next one: the leader offers a snapshot again within 5 s
SNAPSHOT_FETCHES_MAX = 2  # at once, per fetching node
SNAPSHOT_SERVES_MAX = 16  # at once, per serving node
SNAPSHOT_BYTES_PER_S = 100 * MIB  # what a node sends of snapshots, all peers together; and what it writes of its own
SNAPSHOT_IDLE_BYTES_PER_S = 400 * MIB  # the same while nearly nobody publishes, as after a restore
IDLE_ENTRIES_PER_S = 5  # a node that applies no more entries than this counts as idle
BACKUP_WAIT_S = 5.0  # a backup begins late rather than fail because of an election, or of a node that catches up
BACKUP_PERIOD_MS_MIN = 1000  # backup.every and backup.keep: the times of backups are known to the second
BACKUP_PERIOD_MS_MAX = 36_500 * 86_400_000  # ... and a century stands for "for ever"
BACKUP_RETRY_S_MIN = 10.0  # after a scheduled backup has failed; it doubles with each failure
BACKUP_RETRY_S_MAX = 1800.0  # ... up to this, since each try may cost a snapshot and an upload
BACKUP_LIST_S = 300.0  # for a listing of the destination, with all retries of its requests
BACKUP_VERIFY_BYTES_PER_S_MIN = 256 * KIB  # a scheduled backup that is read back more slowly counts as stalled
BACKUP_TAKEOVER_S = 15.0  # another node takes the backup if the one that was at it is silent for so long
BACKUP_CLOCK_SKEW_S = 900  # a backup from further in the future does not count; S3 allows a clock as much
BACKUP_FAILURE_CHARS_MAX = 1000  # of the reason for a failure, which every status repeats
BACKUP_STALL_S = 600.0  # a reader that takes nothing for so long loses its backup, which holds disk space and erasures
SALVAGE_LOSSES_MAX = 10_000  # channels of a shard whose lost ids a salvage lists; it counts the others
SALVAGE_RESIDENT_BYTES = 32 * MIB  # of disk channels, while a salvage replays a log; then they are flushed
BACKUP_BYTES_PER_S = 50 * MIB  # what a node sends of a backup: half of the disks' speed is left to those who publish
BACKUP_DISK_PART = 4  # backups take this part of a node's disk: history has a third, and as much for its dead messages
BACKUP_MARGIN_BYTES_MAX = GIB  # a folder leaves an eighth of its disk free, up to this: with less a node slows writes
BACKUP_TURN_WAIT_S = 300.0  # for another run in the same folder; less than BACKUP_STALL_S
S3_PART_BYTES = 16 * MIB  # held in memory for a retry; S3 wants at least 5 MiB
S3_PARTS_MAX = 10_000  # of one upload: S3's own limit
S3_TIMEOUT_S = 60.0  # of silence within a transfer
S3_ATTEMPTS = 5  # of each request: one lost part should not cost a whole backup
S3_LIST_TIMEOUT_S = 120.0  # of silence within a listing, which is slow in a large or cold bucket
S3_LIST_ATTEMPTS = 3  # of each of its requests
S3_EXPLANATION_CHARS_MAX = 400  # of a server's own text in an error; Amazon's name a policy in about 300
S3_REFUSED_DELETES_MAX = 100  # in one run: a few backups may be locked, but a key without the right fails for all
S3_PROBE_TIMEOUT_S = 10.0  # for any answer to a cheap request, which is the first to meet a dead endpoint
S3_PROBE_ATTEMPTS = 2  # so that is reported within 20 s
SNAPSHOT_SYNC_BYTES = 1 * MIB  # written between two fdatasyncs: the log's own wait behind one of them
SNAPSHOT_BACKLOG_BYTES_MAX = 8 * MIB  # fetched and not yet written; then the socket is not read

# --- outgoing connections (runtime/outgoing.py, runtime/pusher/http_client.py) ----------------------------------------

NAME_CACHE_S = 5.0  # a host's addresses are reused for so long, unless connecting to them fails
REQUESTS_OUT_MAX = 4096  # requests to all webhooks at once. Each needs a file, and a thread while its host is resolved
REQUEST_WAIT_S = 30.0  # a request waits so long for a file. It then fails, since another node may be the leader by now
REQUEST_URLS_MAX = 16 * 1024  # the URLs whose route and last outcome are remembered
ANSWER_HEAD_BYTES_MAX = 256 * KIB  # of a response's headers, as in browsers. A webhook's status counts regardless
ANSWER_LINES_MAX = 1000  # ... and their lines, which take some milliseconds on the loop
ANSWER_INTERIM_MAX = 1000  # the 1xx responses before a final one: one every 10 ms until a request times out
HOOK_BODY_S = 0.25  # the wait for the body of a webhook's response. The status is then reported without it

# --- windows ----------------------------------------------------------------------------------------------------------
HISTORY_COUNT_DEFAULT = 10_000
HISTORY_AGE_MS_DEFAULT = 5 * 60 * 1000
HISTORY_BYTES_DEFAULT = 16 * MIB
FLUSH_BYTES_MIN = 32 * KIB  # less is not worth two trees, however small the cache is
UNFLUSHED_BYTES_MIN = 2 * MIB  # so much may wait for a flush, however small the cache is: a few entries
FLUSH_WAIT_S = 0.4  # writes wait so long for a flush that lags. Later ones are refused, before their deadline
FLUSH_RETRY_S = 1.0
LAYERS_MAX = 5  # of a shard's catalog, before they are merged: a lookup searches each
SEGMENTS_MAX = 32  # of a shard, before they are merged: a read may seek in each
SEGMENT_BYTES_TARGET = 1 * GIB  # merges may reach this size even in a small shard
DEAD_SHARE_MAX = 1 / 4  # of a shard's segments; then they are compacted, at up to 3 bytes written for each one freed
DEAD_SHARE_FULL_MAX = 1 / 64  # the same while the disk is full
SCRUB_S = 86_400.0  # each tree is verified once in this time
CACHE_BYTES_DEFAULT = 256 * MIB  # of a node, for all that it holds of its history on disk
COLD_READ_TRIES_MAX = 64  # a read that has missed the cache so often blocks. It holds a page of 64 KiB for each miss
LONG_REPLY_PAUSE_S = 30  # a half-made reply keeps files on disk. After so long it is finished, though nobody reads
COLD_KEYS_AHEAD_MAX = 1024  # keys of a connection's waiting reads that one fetch looks up: 10 ms to decode
KEYS_PER_STEP = 256  # a command with more has them fetched, and its streams read, in steps: up to 10 ms each
COLD_STALL_TICKS = 4  # the disk is stuck if the oldest fetch makes no progress for so long: half a command's deadline
COLD_FETCHES_MAX = 32  # pages that threads read for clients at a time; further readers wait in a queue
EVICTION_MARGIN_PART = 32  # a leader that evicts keeps this part of its shard's memory free
EVICTION_MARGIN_CACHE_PART = 16  # ... or this part of what protected keys leave, so that a small cache still works
EVICTION_MARGIN_BYTES_MAX = 8 * MIB  # but no more than this: it is what several commits can add
USE_REPORT_NAMES_MAX = 512  # keys in one report of reads: under a millisecond for its receiver
IDLE_TIME_PERIOD_S = 10.0  # without an LRU policy, OBJECT IDLETIME may miss other nodes' reads of so long
SWEEP_NAMES_MAX = 256  # channels in one sweep: applying it takes some milliseconds
SWEEP_BYTES_MAX = 512 * KIB  # after so much, a sweep moves no further channel to the disk: the smallest cache takes it
RELOADED_BYTES_MAX = 64 * MIB  # of a disk stream that one command may bring back into memory. A change needs a level
RULE_MEMO_MAX = 65_536  # channels whose rule a node remembers; then it begins anew
RULES_MAX = 256  # set by BUS.RULE: each is matched against every new channel
# A tombstone is the last id of a dropped channel. It keeps ids and gaps exact, and takes some 250 bytes.
TOMBSTONES_MIN, TOMBSTONES_MAX = 1024, 65_536  # of a shard
RETAINED_BYTES_PER_TOMBSTONE = 16 * KIB  # so those of all shards take a 64th of limits.retained
NODE_RETAINED_BYTES_DEFAULT = 4 * GIB  # all windows of a node together

SHARDS_DEFAULT = 1  # one order for everything: docs/decisions/0023
SHARDS_MAX = 64
SLOTS = 16_384  # as in Redis Cluster

# Tokens (core/access/tokens.py).
TOKEN_BYTES_MAX = 8 * KIB  # proxies refuse a longer header or URL
TOKEN_RIGHTS_MAX = 100  # each use of a token goes through them
LOG_SYNC_WAIT_S = 5.0  # a node whose disk takes longer does not confirm a withdrawal
LOG_SYNC_POLL_S = 0.002  # it polls so often meanwhile: a callback would cost every batch
REAUTHORIZE_GAP_S = 2.0  # a series of removals makes a channel's unidentified clients reconnect at most this often
REAUTHORIZE_S = 10.0  # a bystander of a removal has authorized again by then, even at its second attempt
UNDATED_CHANNELS_MAX = 1000  # an app's permanent rows against signed URLs without `issued`. One more covers the app
WITHDRAWAL_SLOTS = 2**16  # they remember expired withdrawals. Sharing one can make a day-old connection reconnect
WITHDRAWAL_SKEW_S = 0.1  # a backend whose clock is so far behind can issue a valid token right after a withdrawal
TOKEN_TTL_S_MAX = 24 * 3600  # a revocation is kept for so long
PROVIDER_TTL_S_MAX = 30 * TOKEN_TTL_S_MAX  # an app may allow its provider's tokens so long. Stored rows depend on it
PROVIDER_BYTES_MAX = 14 * KIB  # ... so large, which leaves 2 KiB of a request's head: 200 groups take 12
PROVIDER_RIGHTS_MAX = 1000  # ... and so many rights
PROVIDER_BACKDATED_S_MAX = 600  # Entra ID dates its tokens 300 s back
TOKEN_AHEAD_S = 30  # the clock of the backend that issues a token may be ahead by so much
TOKEN_SECRET_BYTES_MIN = 32  # RFC 7518, section 3.2: whoever has one token can try secrets offline
TOKEN_CACHE_BYTES = 16 * MIB  # the tokens that a process has read: about 10,000 usual ones
JWKS_REFRESH_S = 300.0  # between a node's fetches of an identity provider's keys: a removed key works for so long
JWKS_RETRY_S = 15.0  # ... after a fetch has failed
JWKS_GAP_S = 5.0  # ... and at least, however many tokens name unknown keys. Their clients wait for the next fetch
JWKS_ANSWER_S = 5.0  # for one fetch
JWKS_HOME_POLL_S = 5.0  # between a gateway's requests for its home's keys
JWKS_BYTES_MAX = 64 * KIB  # of a JWKS, which is read in one turn
JWKS_KEYS_MAX = 32  # its usable keys: providers have a few, and twice as many during a rotation
JWKS_ATTEMPTS_MAX = 4  # the keys that are tried for one token, if it or they have no kid
JWKS_KID_LENGTH_MAX = 256  # a gateway sends it to its home
JWKS_RSA_BITS_MIN = 2048  # RFC 7518, section 3.3
JWKS_RSA_BITS_MAX = 4096  # a longer key makes forged tokens expensive
JWKS_WAITING_MAX = 10_000  # the clients that wait for one fetch; others are asked to retry
JWKS_CLIENT_BYTES_MAX = 4 * MIB  # a WebSocket's messages that wait for it: 256 subscriptions with the largest token
JWKS_HELD_BYTES_MAX = 32 * MIB  # ... and those of all WebSockets

# Apps that operators add (core/access/apps.py). A change of the first two needs a level.
APP_STORAGE_BYTES_MIN = 16 * KIB  # the lowest `storage` of an app, which holds one event of the default size
APPS_MAX = 1000  # each process visits all of them after a change, and a new gateway gets them in one record
APP_BYTES_MAX = 8 * KIB  # the settings of one
APP_SPREAD_S = 2.0  # a change waits so long for nodes and gateways that are behind

# Tables that grow with the users. From level 11 on, each may take a part of its shard's `limits.retained`: 4 stands for
# a quarter. It always has room for its minimum, which is the limit below that level. A change of these needs a level.
WEB_OFFSETS_PART = 4  # web clients that resume by name: over a million with 4 GiB
WEB_OFFSETS_MIN = 65_536
REVOCATIONS_PART = 16  # users of all apps, within a day: 700,000 with 4 GiB. Each gateway has a copy
REVOCATIONS_MIN = 10_000
APP_IDS_PART = 32  # with those of removed apps, which are never forgotten: 230,000 with 4 GiB
APP_IDS_MIN = 50_000
HOOKS_PART = 32  # hooks that wait for their webhooks: 390,000 with 4 GiB. The largest app's oldest go first
HOOKS_MIN = 65_536
HOOKS_BYTES_MIN = 32 * MIB  # the memory of that minimum, with 300 bytes for each
EXPIRED_PER_WRITE = 2  # rows that a write frees: more than it adds
TABLE_ROWS_PER_STEP = 256  # rows that one step changes or sends: some 5 ms among a million
ROW_WORK = 5  # a change of an offset or a revocation takes as long as so many small writes
EXPIRED_WHEN_FULL = 32  # revocations that a write frees before it is refused: a millisecond

# At levels 13 to 15, an app may hold so many times what is free of a table (core/state/table_shares.py).
REVOCATIONS_SHARE_OF_FREE = 1
TABLES_SHARE_OF_FREE = 8  # presence and the offsets of web clients

# Web clients (core/pusher/): browsers, and other clients of the Pusher protocol.
WEB_MESSAGE_BYTES_MAX = 64 * KIB  # a client's message without the data that its app allows; more disconnects it
WEB_START_S = 10.0  # a client has signed in and subscribed by then, as it does after each reconnect
WEB_OVERSIZED_STARTS_MAX = 2  # such starts of one address with an oversized message; the next gets a final close code
WEB_OVERSIZED_APART_S = 60.0  # after such a pause they are counted anew. pusher-js comes back each second
WEB_CHANNEL_LENGTH_MAX = 200  # these four are Pusher's own
WEB_EVENT_LENGTH_MAX = 200
WEB_EVENT_BYTES_MAX = 10 * KIB  # an app may set another limit
WEB_EVENTS_PER_SECOND = 10  # client events of one client; an app may set another limit
WEB_CHANNELS_MAX = 256  # the channels of one client, unless its app says otherwise
WEB_CHANNELS_HIGHEST = 4096  # the most that an app may allow: a client's end leaves them all in one turn
WEB_SOCKETS_MAX = 8  # earlier socket ids that a client may name
WEB_SOCKET_LENGTH_MAX = 64  # no node gives a longer socket id
WEB_USER_LENGTH_MAX = 128  # a member's id, as Pusher has it
WEB_USER_BYTES_MAX = 2 * KIB  # a member's id and info, unless its app says otherwise
WEB_USER_BYTES_HIGHEST = 16 * KIB  # the most that an app may allow: with its escapes it fits WEB_MESSAGE_BYTES_MAX
WEB_MEMBERS_MAX = 1000  # in one channel, unless the app says otherwise: joining costs the square of it
WEB_LIST_BYTES_MAX = 20 * MIB  # an app's `members` times `member_bytes`: each member gets this list in one message
WEB_WATCHED_MAX = 100  # users of whom a client learns whether they are online, as Pusher has it
DEMO_ANSWERS_MAX = 100  # that a node's demo writes at once: each costs ten commits a second
WEB_GRACE_S = 3.0  # a member whose client is gone stays so long: a tab that reloads is back by then
ACCESS_LEASE_S = FAILOVER_WAIT_S  # its end pauses authorized clients, so it must outlast any slow election
WEB_JOIN_S = 5.0  # a client waits so long for the log to take it; then it had better try another node
PRESENCE_MEMORY_PERCENT = 50  # of a shard's part of `limits.retained`: what its members may take, from level 11 on
PRESENCE_MEMBERS_MAX = 131_072  # a shard's members, by the nodes that hold them, unless that memory holds more
PRESENCE_BYTES_MAX = 192 * MIB  # their infos, from level 10 on, unless that memory holds more
MEMBER_WORK = 8  # a member that comes or goes takes as long as so many small writes
MEMBER_CHANGES_MAX = 128  # so many members come or go in one operation of the log: 5 ms among a million
PRESENCE_READ_MAX = 512  # members of a channel that one step reads, for a client's list or a gateway's copy
PRESENCE_RETRY_S = 1.0  # a process whose members were left out checks so often whether their shard has room
PRESENCE_NOTIFIED_MAX = 65_536  # one operation causes at most so many notices of one member to another
HOOKS_AT_ONCE = 16  # requests to one webhook, unless it sets `concurrency`
HOOKS_AT_ONCE_HIGHEST = 256  # each takes one of the open files that a node keeps beside its clients'
HOOK_BATCH_MAX = 100  # events in one request
HOOK_FILL_S = 0.05  # with `batch`, an event waits so long for others: a request costs as much as several events
HOOK_BODY_BYTES_MAX = 96_000  # the events of a request, unless it has only one. Express accepts 100 kB by default
HOOK_DOWN_AFTER = 100  # after so many failures in a row, all requests are probes. If 19 of 20 events fail, that is rare
HOOK_PROBE_S = 0.1  # the pause between probes, and so the delay until a busy site notices that its receiver is back
HOOK_PROBE_S_MAX = 10.0  # probes with events that have already failed alone slow down to this pause
HOOK_OUTAGE_S_MAX = 86_400.0  # events wait so long for a receiver that accepts nothing
HOOK_REPORT_S = 0.02  # finished events are collected so long for one log entry. After a crash, they are repeated
HOOK_OUTAGE_REPORT_S = 10.0  # the log learns so often how long an outage has lasted. A failover loses the rest
HOOK_LOOKAHEAD_S = 1.0  # the events behind a failing event are tried for so long at first, and then twice as long
HOOK_LOOKAHEAD_PAUSE = 40  # the next lookahead waits so many times as long as one took, so that few meet a recovery
HOOK_DROPS_SHOWN_S = 3600.0  # `doctor` reports a webhook's dropped events for so long
HOOK_CHANNELS_AHEAD = 1024  # a sender reads no more events while so many channels wait for their first attempt
HOOK_CHANNELS_MAX = 65_536  # ... or while it tracks so many, including those that fail. Each takes about 400 bytes
HOOKS_SEEN_PER_SECOND = 1000  # client events of a node's clients that have a webhook, a KiB counts as one: log entries
HOOK_ANSWER_S = 10.0  # a webhook has so long to answer
HOOK_ANSWER_BYTES_MAX = 64 * KIB  # no more of its answer is kept
HOOK_RETRY_S = 1.0  # the first backoff of an event that has failed alone
HOOK_RETRY_S_MAX = 60.0  # the longest backoff
HOOKS_UNWANTED_S = 30.0  # a node that has had no webhook leaves hooks for at least so long: a reload may bring one
CACHE_MISS_S = 10.0  # the time between two hooks that say that a cache channel has no event
COUNTED_CHANNELS_MAX = 4096  # the subscribers of so many channels are counted in one second; others wait
WEB_AWAY_MS = 30_000  # a client that resumes by its name is forgotten when it was away for so long
WEB_MARK_S = 5  # how often such a client is asked how far it has come; one that comes back gets so much again
WEB_BEHIND_S = 15  # a client that is further behind has an offset of its own, and does not make others get more again
WEB_BEHIND_PER_MARK = 1024  # so many of those offsets are saved in each WEB_MARK_S, the oldest first
DEPARTED_S = 8.0  # after a node is lost its members stay so long: their clients are back elsewhere by then
PROXY_PATIENCE_S = 50  # HAProxy in Debian cuts a connection that is silent for so long, nginx and others after 60 s
WEB_ACTIVITY_S = 30  # a client that hears nothing for so long sends a ping
WEB_SILENT_S = 30  # the node pings a client that is silent for so long: some have their own timeout, or none
WEB_ANSWER_S = 60  # the node waits so long for the answer to its ping
WEB_PING_SPACING_BYTES = 128 * KIB  # output between ping frames: a client that reads 1.5 kB/s answers one in time
DRAIN_S_MIN = 5.0  # the shortest default period over which a stopping process disconnects its browsers
DRAIN_BROWSERS_AWAY = 100  # disconnected, but not yet at another node. A publish can wait behind their handshakes
DRAIN_BROWSERS_PER_S_MIN = 50  # even if none of them returns
DRAIN_SHARE_OF_LEAVE = 2 / 3  # the rest of `node.leave` is for the handover and the last replies
WEB_HIGH_BYTES = 64 * KIB  # a subscriber's socket buffer, above which its messages wait in the shared backlog
WEB_LOW_BYTES = 16 * KIB  # below this the client is served again
WEB_POLL_S = 10  # how often each client is checked; an event stream then gets a sign of life
WEB_KEEPALIVE_S = 2  # between keepalives, for a client that asks for them. js/resume.js relies on it
SSE_FLOORS_MAX = 16  # distinct admissions in the ID of an event stream; older ones are merged
SSE_CHANNELS_MAX = 384  # of one event stream: its longest id still fits into the 8 KiB of a header at nginx and Apache
SSE_HEADERS_BYTES = 2 * KIB  # an event stream's URL and its longest id leave so much of a head to other headers
SSE_IDS_BYTES_MAX = 512 * KIB  # the ids in one write to an event stream; further events are read from history
EVENT_CHANNELS_MAX = 100  # the channels of one event of a backend, as Pusher has it
EVENTS_PER_REQUEST_MAX = 10  # as Pusher has it
HISTORY_PAGE_EVENTS = 100  # in a page of history for a backend, unless it gives a limit
HISTORY_PAGE_EVENTS_MAX = 1000  # a page is read and encoded in one step: some milliseconds
HISTORY_PAGE_BYTES = 512 * KIB  # of its messages as stored: 50 events of the default maximum size fit
WEB_TURN_S = 0.004  # a turn works so long on web clients' input; the rest waits, so that others are heard
WEB_EVENTS_IN_FLIGHT = 512  # client events that a gateway's home has not answered, a KiB counts as one; then apps wait
WEB_TURN_SHARE = 0.5  # in long turns, connected clients may take this part of the time that all other work has taken
WEB_TURN_STRETCH_MAX = 8  # but at most so many times WEB_TURN_S: a stall must not cause another
WEB_NEWCOMER_WAIT_S = 45  # a new web client waits so long at a busy process: a refusal wastes its TLS handshake
WEB_NEWCOMERS_MAX = 7168  # so many wait at once. The rest of API_REQUESTS_MAX is left for backends
WEB_PIECE_BYTES = KIB  # heard at once: 8 subscriptions with history take some milliseconds
WEB_EXTENSIONS_BYTES_MAX = KIB  # longer offers of WebSocket extensions are declined unread: browsers' are below 100
DEFLATE_BYTES_MIN = 256  # a shorter message would shrink by less than the headers of its packet
DEFLATE_BYTES_PER_TURN = 256 * KIB  # 2 ms for long messages, 15 ms for the shortest; further ones go uncompressed
DEFLATE_RECENT_BYTES = 4 * MIB  # messages that are kept with their compressed frames, for clients that read history
DEFLATE_FINAL_BLOCKS_MAX = 32  # in a client's compressed message: each costs a new inflater, and a copy of its window
HTTP_ACCEPTS = 128  # new connections in one turn: many, because a health check may be behind them in the backlog
HTTP_RECENT_HOSTS_MAX = 4096  # hosts that are remembered as backends, whose TLS handshakes go first
HTTP_BACKLOG = 4096  # so many connections wait in the system meanwhile, if it lets them
API_REQUESTS_MAX = 8192  # connections that speak HTTP: web clients that all come at once begin so. 6 KiB each
API_BODIES_BYTES_MAX = 64 * MIB  # the bodies of all requests that a node works on; for more it answers 503
API_TURN_S = 0.002  # with several apps, a turn handles backends' writes for so long; the rest waits by app
API_WINDOW_PART = 0.25  # ... and so it does while their writes in the log exceed this part of what may be under way
API_WINDOW_BYTES_MIN = MIB  # ... but at least this much: 1,500 small events
API_ALONE_STRETCH = 8  # an app that has the process to itself gets so many times API_TURN_S
API_ALONE_AFTER_S = 60  # ... once no other app has written for so long
API_DELIVERY_S = 3e-7  # an event is charged this time for each subscriber, whose output takes it later
API_DELIVERY_BYTES = 32  # ... and this part of the window
API_BODY_S = 10.0  # a request's body has so long to arrive
API_BODY_BYTES_MAX = MIB
HTTP_PIECE_BYTES = 2 * KIB  # for a head's separators; a longer head is parsed only when it may be whole
HTTP_HEAD_BYTES_MAX = 16 * KIB  # a request's URL and headers
ADMIN_HEAD_BYTES_MAX = HTTP_HEAD_BYTES_MAX + 3 * CHANNEL_BYTES_MAX  # the console has percent-encoded names in URLs
HTTP_CHUNKS_MAX = 2048  # the chunks of a request's body: a millisecond
HTTP_UNREAD_BYTES_MAX = 128 * MIB  # large responses that clients have not read; then the largest app loses its oldest

STREAM_NAME_BYTES_MAX = 512  # in a URL, where escapes may triple it
STREAM_BODY_BYTES_MAX = MESSAGE_BYTES_MAX  # what the Python writer may send too: an image of 6 MB in Base64
STREAM_BYTES_DEFAULT = 64 * MIB  # of a stream that is written over HTTP, so that no single one fills the disk
USER_RESERVE = 0.1  # the last part of a budget, which is kept for other users. Before it, no share refuses a user
USER_SHARE_OF_FREE = 0.25  # in the reserve, a user's streams may hold so many times what is free: a fifth of it
SHARE_SLOTS_MIN = 64  # live readers, or waiting renewals, that no share refuses: more than one person's tabs
SHARE_SAMPLES = 2048  # sampled writes for a full budget: a user's share is known to about 5%
STREAM_JSON_DEPTH_MAX = 256  # of a message: every parser on its way has room for so many levels
STREAM_EVENT_BYTES = 128 * KIB  # of the entries in one event: a reader that stops reading holds one or two of them
STREAM_LONG_POLL_S = 20.0  # proxies wait 30 s or more for a response
STREAM_KEEPALIVE_POLL_S = 4.0  # the same for a client that asks for keepalives. js/http.js relies on it
STREAM_BATCH_READS_MAX = 100  # the streams of one batch read, whose readers all start in one step
STREAM_BATCH_BYTES_MAX = 256 * KIB  # of its body, which is read before any token is checked: 2.5 KiB for each read
STREAM_BATCH_GRACE_S = 1.0  # how long its first result waits for the others: an edge's round trip, but no election
STREAM_EVENTS_S = 60.0  # an event stream ends then, as the protocol advises, and its client may move to another node
STREAM_RETRY_S = 0.1  # the pause before a request tries its shard again: short beside an election

# --- gateways ---------------------------------------------------------------------------------------------------------

GATEWAYS_MAX = 256  # of one home: each costs it work for every batch, and a write in most turns
FEED_RING_BYTES = 64 * MIB  # recent entries that a home keeps for slow gateways, and for those of other homes
FEED_KEEP_S = 30.0  # ... for so long: an edge that is away longer reads the channels' history, in no common order
FEED_BACKLOG_BYTES = 8 * MIB  # if so much waits for a gateway, its feed pauses and holds only its position
FEED_FRAME_BYTES_MAX = 256 * MIB  # with the backlog; beyond that the link ends. A frame may have the largest reply
FEED_FRAME_BYTES_TARGET = 1 * MIB  # a gateway's frame leaves at this size, and does not wait for the end of the turn
FEED_RECORD_BYTES_MAX = 192 * MIB  # one client's output in a turn, or its subscriptions; then it ends, and not the link
FEED_WORK_PER_TURN = 8192  # operations that a feed reads from the ring in one turn: some milliseconds
GATEWAY_SUBSCRIPTIONS_BYTES_MAX = 512 * MIB  # a million subscriptions; then a gateway refuses further ones
FEED_WATCHES_BYTES_MAX = 4 * GATEWAY_SUBSCRIPTIONS_BYTES_MAX  # their names at the home, where a pattern takes more
FEED_REQUESTS_MAX = 262_144  # a gateway's requests and interests at its home; it sends a quarter as many requests
FEED_PROXIES_MAX = 65_536  # of one gateway; a further client's forwarded command is refused
GATEWAY_CLIENT_IDS = 2**32  # the least client id: a proxy does not take over a lower one from its gateway
GATEWAY_ANSWER_S = 0.4  # a home waits so long for its gateways' answers: half of the time that its own asker waits
GATEWAY_SILENT_S = 10.0  # a home gives up an edge that is silent for so long
WORKER_SILENT_S = 60.0  # the same for a worker, whose clients end with its link
HOME_SILENT_S = 1.5  # an edge waits for a silent home about as long as followers wait for their leader
HOME_SILENT_WRITING_S = 0.4  # ... or so long, if writes wait and no client would lose its connection by a move
ONLY_HOME_SILENT_S = 5.0  # ... or so long, if it knows no other home
GATEWAY_LEASE_S = 3.0  # a channel whose history or members a gateway has read stays watched for so long
GATEWAY_LEASES_PER_TICK = 2048  # so many of each kind end or are prolonged in a tick; others last longer
GATEWAY_INTERESTS_PER_TURN = 2048  # names that a gateway sends to a new home in one turn
GATEWAY_TAIL_S = 0.5  # a gateway keeps a stream's new entry for so long, for the readers that come back at once
GATEWAY_TAIL_ENTRIES_BYTES = 32 * MIB  # ... and at most so much of them; then the oldest go
GATEWAY_TAIL_NAMES_BYTES = 64 * MIB  # 60,000 streams whose tails a gateway follows; XREAD of others is forwarded
FEED_TAILS_MAX = 262_144  # those at the home
FEED_TAILS_AT_ONCE = 256  # streams whose state one request asks for: a millisecond
GATEWAY_STREAMS_S = 0.5  # a gateway believes for up to twice as long that a channel is no stream
GATEWAY_FETCHES_MAX = 128  # pages of history, and as many of streams, that a gateway asks for at a time; others wait
GATEWAY_FORWARDED_BYTES = 16 * MIB  # large commands that a gateway has under way at its home; further ones wait
GATEWAY_BACKLOG_BYTES = 1 * MIB  # a client's commands that wait for its proxy; then its socket is not read

assert MESSAGE_BYTES_MAX < VALUE_BYTES_MAX < FIELDS_BYTES_MAX < 2 * FIELDS_BYTES_MAX < COMMAND_BYTES_MAX
assert VALUE_BYTES_MAX <= POPPED_BYTES_MAX < 2 * FIELDS_BYTES_MAX < OUTBOX_REPLIES_BYTES_MAX
assert STEP_WORK <= STEPPED_FROM_WORK < COMMAND_WORK_MAX < TRANSACTION_WORK_MAX
assert WEB_SILENT_S + WEB_POLL_S < PROXY_PATIENCE_S  # a client may have been checked just before
assert 3 * WEB_USER_BYTES_HIGHEST < WEB_MESSAGE_BYTES_MAX, "a client's escapes may triple a member's JSON"
assert 3 * WEB_LIST_BYTES_MAX < OUTBOX_REPLIES_BYTES_MAX, "the list has each id twice, and escapes"
assert EVENTS_PER_REQUEST_MAX * 6 * WEB_EVENT_BYTES_MAX < API_BODY_BYTES_MAX  # JSON may write a byte as 6
assert COMMAND_BYTES_MAX + COMMAND_ARGS_MAX * STORED_PREFIX_BYTES < OPERATION_BYTES_MAX < PEER_FRAME_BYTES_MAX - MIB
assert COMBINED_BYTES_MAX + COMBINED_ELEMENTS_MAX * 256 < COMBINED_MEMORY_MAX
assert COMMAND_BYTES_MAX < TRANSACTION_BYTES_MAX < OPERATION_BYTES_MAX - WATCHED_BYTES_MAX - WATCHED_MAX * 64
assert CHANNEL_BYTES_MAX + STORED_PREFIX_BYTES < 2**16, "the log and snapshots have 16 bits for the length of a name"
assert PUBLISH_RUN_BYTES_MAX <= ENTRY_BYTES_TARGET <= RAFT_MESSAGE_BYTES_MAX <= RAFT_UNCOMMITTED_BYTES_MAX
assert ENTRY_BYTES_TARGET < RAFT_COMMITTED_BYTES_PER_READY
assert MESSAGE_BYTES_MAX < RAFT_UNCOMMITTED_BYTES_MAX <= PEER_OUTBOX_BYTES_MAX
assert RELAY_BYTES_TARGET + MESSAGE_BYTES_MAX < PEER_FRAME_BYTES_MAX
assert RELAY_BACKLOG_BYTES_MAX + PEER_FRAME_BYTES_MAX < PEER_OUTBOX_BYTES_MAX
assert ASK_BACKLOG_BYTES_MAX + PEER_FRAME_BYTES_MAX + RAFT_UNCOMMITTED_BYTES_MAX < PEER_OUTBOX_BYTES_MAX
assert 6 * OPERATION_BYTES_MAX < PEER_OUTBOX_BYTES_MAX, "a follower that is far behind gets six appends at a time"
assert OUTBOX_LOW_BYTES < OUTBOX_HIGH_BYTES < OUTBOX_REPLIES_BYTES_MAX
assert 2 * OUTBOX_REPLIES_BYTES_MAX < FEED_RECORD_BYTES_MAX < FEED_FRAME_BYTES_MAX - 2 * FEED_BACKLOG_BYTES
assert BEHIND_READ_BYTES <= OUTBOX_HIGH_BYTES
assert APPS_MAX * APP_BYTES_MAX < FEED_BACKLOG_BYTES
assert ANSWER_BYTES_MAX < PEER_FRAME_BYTES_MAX
assert len(b"durable:") + DURABLE_NAME_BYTES_MAX <= CLIENT_NAME_BYTES_MAX
assert DURABLE_TARGETS_MAX <= DURABLE_CURSORS_PER_NAME_MAX
assert DURABLE_LEAVE_CURSORS_MAX < DURABLE_CURSORS_PER_NAME_MAX
assert DURABLE_TARGETS_MAX * (CHANNEL_BYTES_MAX + 64) < OPERATION_BYTES_MAX  # one DurableOpen
assert DURABLE_EXACT_MAX * (CHANNEL_BYTES_MAX + 64) < MESSAGE_BYTES_MAX  # one cursor
assert READ_LEASE_RENEW_S < READ_LEASE_S < PROMISE_S * (1 - CLOCK_DRIFT_MAX) / (1 + CLOCK_DRIFT_MAX)
assert PROMISE_S < (ELECTION_TICKS - 1) * TICK_S / 2, "no election timeout ends within a promise from before a restart"
assert COMEBACK_TICKS >= 2 * 2 * ELECTION_TICKS, "others need two election timeouts, of up to twice ELECTION_TICKS"
assert TICK_S < COMMAND_DEADLINE_S < 1.0 - TICK_S, "a deadline is noticed a tick late, and the reply has to travel"
assert PEER_RECONNECT_MAX_S < RELINK_S < FAILOVER_WAIT_S
assert PEER_UNHEARD_S < PEER_SILENCE_S
assert WEB_NEWCOMER_WAIT_S < PROXY_PATIENCE_S, "or a proxy would answer with an error that stops an EventSource"
assert WEB_NEWCOMERS_MAX < API_REQUESTS_MAX, "or waiting web clients would evict the connections of backends"
assert 2 * TICK_S <= UNDER_WAY_S < COMMAND_DEADLINE_S / 3, "the pace is measured by ticks, and may fall to a third"
assert TICK_S * ELECTION_TICKS >= 10 * TICK_S * HEARTBEAT_TICKS
assert SHARDS_DEFAULT <= SHARDS_MAX <= SLOTS
assert READ_GROUP_PENDING_MAX <= READ_GROUP_ENTRIES_MAX
assert CLIENT_BUFFER_LOW_BYTES < CLIENT_BUFFER_HIGH_BYTES
assert BRIDGE_HELD_LOW_BYTES < BRIDGE_HELD_HIGH_BYTES
assert CLIENT_BACKOFF_MIN_S < CLIENT_BACKOFF_MAX_S
assert 64 + 24 * NODES_MAX < HANDSHAKE_FRAME_BYTES_MAX
assert 2 * PEER_PING_S < PEER_SILENCE_S
assert PEER_RECONNECT_MIN_S < PEER_RECONNECT_MAX_S <= PEER_CONNECT_S < HANDSHAKE_DEADLINE_S
assert SNAPSHOT_CHUNK_BYTES + KIB < PEER_FRAME_BYTES_MAX
