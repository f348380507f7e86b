"""The settings, from the models of the configuration."""

from __future__ import annotations

from collections.abc import Iterator

from riverbus.runtime.config.config import Config
from riverbus.runtime.config.text import default_text, texts_of
from riverbus.runtime.config.users import Section
from tools.reference.markdown import code, table

_HEAD = """# Settings

This page lists every setting with its default value. Command-line flags override environment variables, and environment
variables override the TOML file that you pass to `--config`. The name of a setting's environment variable follows from
the name of the setting: for example, `RIVERBUS_NODE_ID` sets `node.id`.

Run `riverbus config default` to print a complete configuration file, and `riverbus config check FILE` to validate your
own. Sizes and durations are written with [units](../operate/configuration.md#values)."""


def page() -> str:
    parts = [_HEAD]
    for name, field in Config.model_fields.items():
        if isinstance(field.default, Section):
            parts += _section(name, field.default)
    parts += [
        "## Channel rules, users and apps",
        "Each of these TOML tables can appear more than once. Uncomment the lines that you need.",
    ]
    parts += [f"```toml\n{block.strip()}\n```" for block in default_text().split("\n\n") if "\n# [[" in block]
    return "\n\n".join(parts)


def _section(name: str, section: Section) -> Iterator[str]:
    defaults = texts_of(name, section)
    rows = []
    nested: list[str] = []
    for key, field in type(section).model_fields.items():
        value, path = getattr(section, key), f"{name}.{key}"
        if isinstance(value, Section):
            nested += _section(path, value)
        else:
            rows.append((code(path), "" if value is None else code(defaults[path]), field.description or ""))
    yield f"## {name}"
    yield table(("setting", "default", "meaning"), rows)
    yield from nested
