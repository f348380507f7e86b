"""Workers: gateways that a node starts as its child processes, to serve its clients on more cores."""
