"""Runs each shard's Raft group on this node: proposals, linearizable reads, snapshots and leadership.

To follow a write, read route.py, group_commit.py and replica.py in that order. shard.py assembles the components.
"""
