"""The words of an app's debug log: its advice, and what it hides."""

import json

import pytest

from riverbus.core.pusher.watches import EVENT, REFUSAL, Record, Subject
from riverbus.messages.pusher import App
from riverbus.messages.refusals import Cause
from riverbus.runtime.admin import debug_words


@pytest.mark.parametrize(
    ("more", "ending", "advice"),
    [
        ({"error_code": "app_disabled"}, " (app_disabled)", Cause.APP_DISABLED.advice),
        ({"error_code": "of_a_later_release"}, " (of_a_later_release)", ""),
    ],
)
def test_advice_is_chosen_by_a_refusals_code_and_not_by_its_words(more, ending, advice):
    app = App(id="7", key="key", secret="secret", prefix=b"7:")
    details = {"reason": "the token has expired", "code": 403, "request": "", "count": 1, **more}
    shown = debug_words.worded(Record(0, REFUSAL, "request", Subject(), details), "1", app, ())
    assert (shown.text, shown.advice) == (f"request refused with 403: the token has expired{ending}", advice)


@pytest.mark.parametrize("field", ["event", "data", "socket"])
def test_a_secret_is_hidden_wherever_a_backend_has_put_it(field):
    app = App(id="7", key="key", secret="a secret of this app", prefix=b"7:")
    payload = json.dumps({"event": "e", field: app.secret}).encode()
    details = {"bytes": len(payload), "subscribers": 1, "bus_channel": f"7:{app.secret}"}
    record = Record(0, EVENT, "published", Subject(app.secret), details, payload)
    shown = repr(debug_words.worded(record, "1", app, app.secrets))
    assert app.secret not in shown
    assert "*" * len(app.secret) in shown
