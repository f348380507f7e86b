"""The order of a turn, which an engine and a gateway share, and the dispatch of what peers and replicas report."""
