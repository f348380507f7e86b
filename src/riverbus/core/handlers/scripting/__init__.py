"""Runs Lua scripts and the commands pipelined with them. Only their effects and replies enter the Raft log.

A script normally runs at the leader of its shard:

1. The client's node collects consecutive commands of one connection into a *sequence* (sequence.py, gathering.py).
2. The node sends the sequence to the leader like any other write (sending.py).
3. The leader runs the sequence once on a *draft*, a copy-on-write working copy of the keyspace. The writes made on the
   draft become the leader's next log entry (leader.py).
4. The client's node converts the leader's answers into replies (answering.py).

A script that cannot run at the leader uses the *slow path* (queue.py, slow_path.py). The script then runs at the
client's node while the log continues to advance (attempts.py). Its effects commit only if its keys have not changed in
the meantime (commits.py). Otherwise the script runs again.

On both paths, calls.py executes the commands that a script calls.
"""
