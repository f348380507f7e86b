"""The level from which each feature holds. core/model/levels.py explains levels, and exports these names to the server.

They are declared here because commands name them, and the client uses commands without the core.
"""

# --- what holds from an older level on. Only code that replays or reads old data asks for these -----------------------

MEMBERSHIP = 2  # the membership is stored, and can change
DATABASES_AND_SCRIPTS = 3  # adds what Redis' applications need: databases, scripts, settings of the whole cluster
SHARED_TOMBSTONES = 4  # the shards of a node divide the memory for tombstones among them
# Level 5 added XAddCapped and PublishRuns, which are only read from old logs.
ALL_OR_NOTHING = 6  # a transaction or a script is admitted as a whole, before its first write
LARGEST_FIRST = 6  # a lack of memory cuts the largest channels, and not the oldest messages
STREAM_ORIGINS = 6  # a stream remembers whether it began as a channel or with XADD
KNOWN_GUARDS = 6  # backups and data directories say which settings kept strangers out
DERIVED_NODES = 7  # a trim with `~` derives the size of a node from the stream
STAMPS = 7  # stamps validate a script, and a conflict reserves its keys
DISTINCT_SOCKETS = 7  # a resume position lists each socket once
COLLECTIONS = 8  # adds hashes, sets, sorted sets and lists
STREAMS_OF_8_8 = 8  # lag, ENTRIESREAD, trims with ACKED and a repeated XNACK follow Redis 8.8
STREAMS_APART = 8  # a rule can keep a stream and the channel of its name apart
ON_DISK = 9  # streams and channels can keep their history on disk
USER_VERSIONS = 10  # a user has the index of its creation, and a count of its changes
HTTP_STREAMS = 10  # adds closed streams, what HTTP knows of a stream, and the index of each stream's creation
BITS_AND_ALGEBRA = 10  # adds SETRANGE, bitmaps, HyperLogLogs, and the algebra of sets and sorted sets
UNREAD_ATTEMPTS = 10  # XAUTOCLAIM need not read a large entry from disk to know that it exists
TOKENS = 10  # adds revocations of tokens, in the log and in the feed
PRESENCE_BYTES = 10  # the bytes of a shard's presence members are limited too
ADDED_APPS = 10  # adds the table of apps, and the rule for their cache channels
REPAIRS = 10  # adds a peer's copy of the state for a damaged replica, and refusals in a lone node's log
LAZY_FLUSHDB = 10  # FLUSHDB hides the keys of a large shard, and later entries free them
NAMED_DELETIONS = 10  # deletions of other keys do not abort the WATCH of a missing key
LARGE_WRITES = 10  # adds transactions that are applied in steps, and raises limits (core/model/sizes.py)
FORWARDED_SCRIPTS = 10  # adds ScriptReplies, which is only read from old logs
DRAFTED_SCRIPTS = 11  # scripts travel to the leader in batches, and run on its draft
LOADED_SCRIPTS = 11  # adds the table of loaded scripts
MARKED_OFFSETS = 11  # an HTTP offset names its stream if an earlier one may have had its id
LASTING_PRODUCERS = 11  # producers over HTTP, of XADD IDMP and of runs don't push each other out
LAPSED_CURSORS = 11  # a durable cursor that expires or is evicted leaves its id, for a gap
NEWEST_HOOKS = 11  # a new hook for a client event or a cache miss evicts the oldest
MEASURED_WORK = 11  # replicas bound commands and refuse transactions by their real work and replies
OVERDRAFTS = 11  # a script that has freed memory may exceed a full shard's memory a little
PRESENCE_BY_MEMORY = 11  # a shard takes presence members for as long as they fit its memory
SCALED_TABLES = 11  # memory bounds the offsets of web clients, revocations, app ids and hooks
FUNCTIONS = 12  # adds libraries of functions, and the overdraft of scripts with `allow-oom`
KEY_COPIES = 12  # adds COPY
STREAM_WRITERS = 12  # a stream knows its writer, with an attempt and a lease
ISOLATED_LISTINGS = 12  # a transaction can list keys, and stamps cover what a script has listed
SCRIPT_CLOCKS = 12  # the writes of a script on the slow path set and meet deadlines at the time when it ran
WITHDRAWALS = 12  # the table of revocations also has terminated users, and removals from channels
PIPELINES = 13  # a connection's commands travel to the leader between its scripts
NARROW_LISTINGS = 13  # a listing's work leaves out the streams on disk that can't match
KEY_DUMPS = 13  # adds RESTORE, and DUMP in a logged transaction
READ_LEASES = 13  # voters promise a leader to elect nobody else for a while
FLUSH_REPORTS = 13  # nodes report slow flushes to each other
APP_SHARES = 13  # one app can't use up the revocations, presence, web offsets or hooks of the others
ANSWER_STEPS = 13  # a writer marks and repeats steps, can take only a stream that exists, and has hooks for every end
EARLY_STOPS = 13  # a stream that is closed before its first writer or message has the end "stopped"
EVICTION = 13  # a leader evicts keys, and nodes report reads to each other
RESERVES = 13  # keys can't take all memory from history and streams, and a write that adds none is never refused
LONE_DELETIONS = 13  # a long transaction is admitted without a rehearsal of the DELs that concern no other command
OUTBOXES = 14  # adds BUS.OUTBOX, and its receipts
HISTORY_STARTS = 14  # a shard knows where its ids start, and so which are of an earlier cluster
DEFERRED_READS = 14  # the log has a sequence's read in place of its large reply
WHOLE_COMMANDS = 15  # a command with many keys, IDs or members is one operation in the log
APART_BY_DEFAULT = 15  # a stream and the channel of its name are separate unless a rule says otherwise
PARTIAL_RULES = 15  # a change of a rule keeps the fields that it omits
KEPT_KEYS = 15  # a full idempotency table refuses new keys instead of forgetting old keys
CLOCK_STEPS = 15  # the log's time follows a correction of the majority's clocks at once
SIGNED_IDS = 15  # resuming a private channel needs a signed ID, or an admission in the log
HOOK_TAGS = 15  # a webhook event has the tag of its log entry, which makes its ID unique among all clusters
INFO_CHANGES = 15  # replacing a presence member's info is no departure, and queues no webhook events
KNOWN_SOCKETS = 15  # a resume position drops the socket ID of a connection that ended before its client learned it

# --- what holds from the newest level on ------------------------------------------------------------------------------

CHANNEL_URLS = 16  # a removal rejects the signed URLs without `issued` of its channel, and not of the whole app
CORRECTED_TIMES = 16  # revocations and the receipts of outboxes follow a correction of the clocks
GENERATED_PREFIXES = 16  # an added app can have the prefix `ID@riverbus:`
ORDERED_WAITERS = 16  # blocked pops are served in the order of their waiting, whichever node they wait at
FAILED_READS = 16  # a read that fails in a logged sequence has an error as its reply, and the sequence continues
KEPT_EXPIRIES = 16  # a writer without a TTL of its own leaves the expiry of an existing stream unchanged
HOOK_PROGRESS = 16  # the queue of webhook events has each event's time, and each webhook's progress and outage
TENANTS = 16  # a shard knows the apps' prefixes, charges its data to them, and trims or refuses the largest app first

# The same for operators. `riverbus upgrade`, doctor and the console show these, and upgrading.md has a row for each.
NEW_FEATURES: tuple[tuple[int, str], ...] = (
    (CHANNEL_URLS, "removals that spare the signed URLs of other channels"),
    (CORRECTED_TIMES, "revocations that follow clock corrections"),
    (GENERATED_PREFIXES, "safe prefixes for added apps"),
    (ORDERED_WAITERS, "one order of blocked pops on all nodes"),
    (FAILED_READS, "pipelines that continue after a failed read"),
    (KEPT_EXPIRIES, "writers that keep the expiry of an existing stream"),
    (HOOK_PROGRESS, "webhooks that keep their progress in a failover"),
    (TENANTS, "fair shares and storage limits for apps"),
)
