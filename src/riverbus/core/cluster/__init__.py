"""Cluster management: membership, leader placement, draining, and node-to-node traffic outside the Raft log."""
