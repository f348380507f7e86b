"""Drives a shard's Raft group on this node: proposals, barriers, snapshots and leadership."""
