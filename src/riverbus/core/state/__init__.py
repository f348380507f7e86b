"""The replicated state of a shard: the same entries give the same state on every replica. It has no clock."""
