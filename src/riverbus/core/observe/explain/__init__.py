"""Traces what happened to a message from the journals of all nodes, for `riverbus explain`."""
