"""Types of native/src/removal.rs."""

from pathlib import Path

def remove_file(path: Path) -> None:
    """Remove a file, if it is there. A thread frees a large one step by step, so the log doesn't wait for it.

    Whoever has the file open can read it to its end. Raises OSError.
    """
