"""Runs scripts. Only their effects and their replies go into the log.

A script waits in its connection's queue (queue.py), and travels to its shard's leader like any write (sending.py).
That runs it once, on the draft of its next entry (leader.py).

A script that can't run there takes the slow path (slow_path.py): it runs at its client's node, beside the log
(attempts.py). Its effects commit only if its keys are unchanged (commits.py), and otherwise it runs again.

On both paths, calls.py carries out the commands that a script calls.
"""
