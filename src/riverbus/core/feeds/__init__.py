"""The home's side of gateways: it feeds them the log, takes their batches, and runs the commands that they forward."""
