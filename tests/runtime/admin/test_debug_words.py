"""The words of an app's debug log: its advice, and what it hides."""

import json
from pathlib import Path

import pytest

import riverbus
from riverbus.core.pusher.watches import EVENT, Record, Subject
from riverbus.messages.pusher import App
from riverbus.runtime.admin import debug_words


def test_each_advice_is_for_a_reason_that_the_source_has():
    """It is found by words, so it would vanish silently if that reason were reworded."""
    files = set(Path(riverbus.__file__).parent.rglob("*.py")) - {Path(debug_words.__file__)}
    source = "\n".join(file.read_text() for file in files)
    assert [words for words, _ in debug_words.ADVICE if words not in source] == []


@pytest.mark.parametrize("field", ["event", "data", "socket"])
def test_a_secret_is_hidden_wherever_a_backend_has_put_it(field):
    app = App(id="7", key="key", secret="a secret of this app", prefix=b"7:")
    payload = json.dumps({"event": "e", field: app.secret}).encode()
    details = {"bytes": len(payload), "subscribers": 1, "bus_channel": f"7:{app.secret}"}
    record = Record(0, EVENT, "published", Subject(app.secret), details, payload)
    shown = repr(debug_words.worded(record, "1", app, app.secrets))
    assert app.secret not in shown
    assert "*" * len(app.secret) in shown
