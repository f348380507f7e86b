"""Each directed story passes, and fails with the seeded bugs that name it."""

import pytest

from tests.sim import script_stories
from tests.sim.collection_mutants import DIRECTED_POP_MUTANTS
from tests.sim.follower_read_mutants import FOLLOWER_READ_MUTANTS
from tests.sim.member_mutants import DIRECTED_MEMBER_MUTANTS
from tests.sim.read_lease_mutants import DIRECTED_LEASE_MUTANTS
from tests.sim.regression_mutants import REGRESSION_MUTANTS
from tests.sim.script_mutants import SCRIPT_MUTANTS
from tests.sim.stories import Broken, Stage
from tests.sim.transaction_mutants import DIRECTED_MUTANTS
from tests.sim.work_mutants import WORK_MUTANTS

STORY_OF = SCRIPT_MUTANTS | DIRECTED_MUTANTS | WORK_MUTANTS | DIRECTED_MEMBER_MUTANTS | REGRESSION_MUTANTS
STORY_OF |= DIRECTED_POP_MUTANTS | DIRECTED_LEASE_MUTANTS | FOLLOWER_READ_MUTANTS
STORIES = [
    *dict.fromkeys(STORY_OF.values()),
    script_stories.a_lone_node_was_screening_an_empty_entry,
    script_stories.a_reservation_holds_up_no_other_script_of_the_turn,
]
LEASE_STORIES = set(DIRECTED_LEASE_MUTANTS.values())  # test_read_leases.py runs them without a bug, in `make test`
OTHER_SEEDS = range(2, 7)


@pytest.mark.sampled
@pytest.mark.parametrize("story", [story for story in STORIES if story not in LEASE_STORIES])
def test_without_a_bug_the_story_passes(story):
    Stage().perform(story)


@pytest.mark.sampled
@pytest.mark.parametrize("plant", STORY_OF)
def test_a_seeded_bug_is_found_by_its_story(plant):
    with plant(), pytest.raises(Broken):
        Stage().perform(STORY_OF[plant])


@pytest.mark.variation
@pytest.mark.parametrize("seed", OTHER_SEEDS)
@pytest.mark.parametrize("story", STORIES)
def test_a_story_needs_no_lucky_seed(story, seed):
    Stage(seed).perform(story)
    plants = [plant for plant in STORY_OF if STORY_OF[plant] is story]
    for plant in plants:
        with plant(), pytest.raises(Broken):
            Stage(seed).perform(story)
