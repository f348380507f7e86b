"""Connections between nodes: who may connect, the messages that are sent, and the transfer of snapshots."""
