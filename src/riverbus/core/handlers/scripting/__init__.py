"""Runs scripts, and the commands that travel with them. Only their effects and their replies go into the log.

A connection's next commands become a sequence (sequence.py, gathering.py), which travels to its shard's leader like any
write (sending.py). That runs it once, on the draft of its next entry (leader.py). answering.py makes the replies.

A script that can't run there takes the slow path (queue.py, slow_path.py): it runs at its client's node, beside the
log (attempts.py). Its effects commit only if its keys are unchanged (commits.py), and otherwise it runs again.

On both paths, calls.py carries out the commands that a script calls.
"""
