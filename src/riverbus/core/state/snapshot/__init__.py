"""The records of a snapshot, and how a shard's state is written while it changes."""
