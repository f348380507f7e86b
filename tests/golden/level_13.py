"""The entries that level 13 adds to `story.py`.

Once this level is released, never change them: its stored set was made of them.
"""

from __future__ import annotations

from riverbus.commands import LevelSet

ENTRIES_OF_13 = (LevelSet(13),)
