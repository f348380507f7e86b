"""The simulator finds each seeded bug at a stored seed, by a checker that the bug names."""

from dataclasses import replace

import pytest

from tests.sim import mutant_seeds
from tests.sim.mutant_seeds import ALL, COMMAND, findings, load, problems_without

ADVICE = f"A change to the engine shifts seeds. Search anew with `{COMMAND}`."


def stored_run(name):
    return load().get(name) or pytest.fail(f"No seed is stored. Search for one with `{COMMAND}`.")


@pytest.mark.sampled
@pytest.mark.parametrize("name", ALL)
def test_a_seeded_bug_is_found_by_its_checker(name):
    assert findings(ALL[name], stored_run(name)) & set(ALL[name].rules), ADVICE


@pytest.mark.variation
@pytest.mark.parametrize("name", ALL)
def test_without_the_bug_the_stored_run_breaks_no_rule(name):
    assert problems_without(ALL[name], stored_run(name)) == []


@pytest.mark.full
def test_the_search_replaces_only_the_runs_that_miss_and_takes_no_other_checker(monkeypatch, tmp_path, capsys):
    mutant, run = ALL["forward duplicated"], stored_run("forward duplicated")
    bugs = {"hits": mutant, "shifted": mutant, "misnamed": replace(mutant, rules=("E7",))}
    monkeypatch.setattr(mutant_seeds, "ALL", bugs)
    monkeypatch.setattr(mutant_seeds, "STORED", tmp_path / "seeds.json")
    kept = run | {"has_faults": True}  # the same run, in a form that no search writes
    mutant_seeds.store({"hits": kept, "shifted": run | {"chaos_s": 0}})

    assert mutant_seeds.main(["hits", "shifted"]) == 0
    assert load()["hits"] == kept
    assert load()["shifted"]["chaos_s"] > 0
    assert mutant_seeds.main(["misnamed", "--seeds", "1"]) == 1
    assert "misnamed" not in load()
    assert "misnamed: NOT FOUND by E7" in capsys.readouterr().out


def test_every_seeded_bug_patches_code_that_exists():
    for mutant in ALL.values():
        with mutant.plant():  # raises AttributeError otherwise
            pass
    assert load().keys() == ALL.keys(), ADVICE
