"""The order of a turn, which an engine and a gateway share, and the dispatch of messages from other nodes."""
