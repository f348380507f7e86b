"""Runs scripts optimistically, at their shard's leader if that is possible. Only their effects go into the log.

A job (jobs.py) waits for its batch (batches.py). There it makes an attempt (attempts.py), whose commands are rehearsed.
The effects of the batch then commit (commits.py), unless one of its keys has changed: then the jobs run again.
A follower sends its scripts to the leader (forwarding.py), where they are jobs too (guests.py).
"""
