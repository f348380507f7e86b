"""The estimates of CPU time that are part of the storage format.

A command reports the cost of each of its steps in microseconds, and every replica adds these costs up as the work of a
log entry (core/state/work.py). That work decides where a logged sequence stops and whether a transaction is refused.
For example, if LPOS compared twice as many elements per microsecond, a stored pipeline of LPOS and INCR commands would
apply twice as many increments when it is replayed.

**Do not tune these values.** A different value needs a new format version, and the old value must remain in force for
older entries. tests/golden/test_work.py pins them. To change how long the event loop's tasks and turns run, tune
`QUANTUM_US`, `BYTES_PER_US` and `TURN_BUDGET_US` in limits.py, which no log entry depends on.
"""

STEP_US = 2500  # a long command reports its cost after about so much. Each report is rounded, so this affects the sum
READ_BYTES_PER_US = 100  # of stream entries

# Listings of keys
PASSED_KEYS_PER_US = 4  # that are passed over, as are empty partitions
CATALOG_SEEK_US = 16  # to find a prefix in one partition of the catalog
CATALOG_RECORD_US = 8  # to decode one

# Strings and collections
SCANNED_BYTES_PER_US = 1024  # of a bitmap
COMPARED_PER_US = 128  # elements of a list
POPPED_PAIRS_PER_US = 4
HASHED_BYTES_PER_US = 512  # of the members that the algebra of sets combines

# Streams
GROUP_READ_US = 30  # to read one stream of a group
SKIPPED_BLOCKS_PER_US = 32  # of pending entries, that a search for those of a consumer skips

# DUMP and RESTORE
DUMPED_PENDING_US = 2
RESTORED_ELEMENT_US = 2
