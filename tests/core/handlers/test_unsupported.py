"""A command that only Redis has fails with the name of the missing feature."""

import pytest

from tests.core.fakes import ask, error_text
from tests.core.handlers.test_admission import commands_of, connect, script


@pytest.mark.parametrize(
    ("line", "feature"),
    [
        ("geoadd a 1 1 m", "geo indexes"),
        ("MIGRATE a", "sending keys to another server"),
        ("HEXPIRE a 1 FIELDS 1 f", "TTLs of hash fields"),
        ("SORT a", "this command"),
    ],
)
def test_the_error_names_the_feature_everywhere(line, feature):
    client = connect()
    *_, queued, executed = client.do(*commands_of("MULTI", "SET a 1", line, "EXEC"))
    assert error_text(queued).startswith("ERR unknown command")
    assert (error_text(executed)[:9], ask(client, "EXISTS a")) == ("EXECABORT", 0)
    for reply in (ask(client, line), queued, script(client, line)):
        assert f"(Riverbus does not support {feature})" in error_text(reply)
