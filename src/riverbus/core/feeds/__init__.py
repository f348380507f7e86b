"""The node's side of its links to gateways, which are the workers and edges that serve clients but store no data.

The node, which identifiers call the gateway's `home`, sends each gateway a *feed*: the Raft log, filtered by what the
gateway subscribes to. The node also accepts the gateway's write batches and runs the commands that the gateway
forwards.
"""
