"""Writes the generated pages."""

from tools.reference import DIRECTORY, GENERATORS, render

for name in GENERATORS:
    (DIRECTORY / name).write_text(render(name), encoding="utf-8")
