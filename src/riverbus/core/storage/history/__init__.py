"""What a node does on its own for its history on disk. None of it is replicated. maintenance.py drives the parts."""
