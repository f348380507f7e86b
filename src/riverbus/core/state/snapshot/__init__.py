"""Defines the snapshot format, and writes a consistent snapshot while the shard's state continues to change."""
