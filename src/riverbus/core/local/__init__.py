"""Implements the interface that client sessions use to read data, backed by this node's own replicas."""
