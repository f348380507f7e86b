"""The entries and frames that level 16 adds to `story.py`.

After a change, delete `level-16/` and run `python -m tests.golden.record level-16`. Once this level is released, never
change them: its stored set was made of them.
"""

from __future__ import annotations

from riverbus.commands import LevelSet

FRAMES_OF_16 = ()
ENTRIES_OF_16 = (LevelSet(16),)
