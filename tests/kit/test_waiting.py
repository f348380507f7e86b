"""The barrier lets a test go on when the other party is done, and says what it missed."""

from unittest.mock import AsyncMock, Mock

import pytest

from tests.kit.virtual_time import advance
from tests.kit.waiting import until


@pytest.mark.virtual_time
@pytest.mark.parametrize("kind", [Mock, AsyncMock])
async def test_it_returns_the_first_true_answer(kind):
    ask = kind(side_effect=[None, ConnectionRefusedError(), [], "done", "too late"])
    assert await until(ask, "an answer", ignoring=OSError) == "done"


@pytest.mark.virtual_time
async def test_its_deadline_has_the_text_and_the_last_error():
    with pytest.raises(AssertionError, match="not within 1 s: an answer") as failure:
        await until(Mock(side_effect=OSError("refused")), lambda: "an answer", 1, ignoring=OSError)
    assert str(failure.value.__cause__) == "refused"


async def test_other_errors_pass_at_once():
    with pytest.raises(KeyError):
        await until(Mock(side_effect=KeyError), "an answer", ignoring=OSError)


async def test_only_virtual_time_can_be_advanced():
    with pytest.raises(AssertionError, match="must have the marker virtual_time"):
        await advance(1)
