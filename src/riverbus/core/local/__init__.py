"""The replicas' side of the sessions' port: answers from the state machines of this node."""
