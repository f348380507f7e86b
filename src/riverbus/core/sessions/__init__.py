"""Client sessions: the ordering of each client's commands and replies, and the tracking of clients and their memory."""
