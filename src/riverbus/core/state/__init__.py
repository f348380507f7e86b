"""The replicated state machine of a shard.

Applying the same log entries must produce the same state on every replica, so this package never reads a clock.
"""
