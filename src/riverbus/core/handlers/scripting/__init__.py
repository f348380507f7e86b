"""Runs scripts optimistically, at the node of their client. Only their effects go into the log.

A job (jobs.py) waits for its batch (batches.py). There it makes an attempt (attempts.py), whose commands are rehearsed.
The effects of the batch then commit (commits.py), unless one of its keys has changed: then the jobs run again.
"""
