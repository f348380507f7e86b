"""The core of a gateway: a worker or an edge, which serves clients but stores no data.

A gateway implements the same interface for client sessions as a node does. Instead of a replica, it uses the *feed*, a
filtered copy of the Raft log that it receives from its upstream node. Identifiers call the upstream node `home`.
"""
