"""The writer of a stream.

writer.py is what a program uses, and piping.py feeds it from a model. sender.py gathers the messages into batches.
attempt.py makes requests of the batches, and leases.py renews the writer's lease.
"""
