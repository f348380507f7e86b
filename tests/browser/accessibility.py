"""Checks a page with axe-core: it must have nothing that axe calls serious or critical."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tests.browser.chromium import Tab

AXE = Path(__file__).parents[2] / ".venv-clients/axe/node_modules/axe-core/axe.min.js"
THEMES = ("light", "dark")
# The rule `region` reads every element, and finds nothing serious.
_VIOLATIONS = """axe
  .run({ resultTypes: ['violations'], preload: false, selectors: false, rules: { region: { enabled: false } } })
  .then(({ violations }) => violations
    .filter(({ impact }) => ['serious', 'critical'].includes(impact))
    .flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => `${id}: ${html}\\n${failureSummary}`)))"""


async def set_theme(tab: Tab, theme: str) -> None:
    await tab.do("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": theme}])


async def check_accessibility(tab: Tab, themes: Sequence[str] = THEMES) -> None:
    if not await tab.run("'axe' in window"):
        await tab.run(f"{AXE.read_text()}\n;null")
    for theme in themes:
        await set_theme(tab, theme)
        violations = await tab.run(_VIOLATIONS)
        if violations:  # a live view may have been drawn anew while axe read it
            violations = await tab.run(_VIOLATIONS)
        assert not violations, f"in the {theme} theme:\n" + "\n".join(violations)
