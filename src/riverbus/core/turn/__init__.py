"""The sequence of a turn (one event loop iteration), and the dispatch of peer messages and replica results.

base.py is shared by the engine and the gateway. The other modules are parts of the engine.
"""
