"""`http.public_url` is the address wherever one is printed for an app."""

import pytest

from riverbus.runtime.config.config import ConfigError, load
from riverbus.runtime.config.container import connection_hints
from tests.runtime.admin.test_apps import running


async def test_an_added_app_has_the_public_address_and_a_reload_changes_it(tmp_path):
    async with running(tmp_path, 'http.public_url = "https://Bus.example.com/"') as site:
        said = await site.command("app", "add", "id=7", "key=shop")
        assert "PUSHER_HOST=bus.example.com\nPUSHER_PORT=443\nPUSHER_SCHEME=https\n" in said
        assert "RIVERBUS_STREAMS_URL=https://bus.example.com/streams/shop\n" in said
        assert connection_hints(site.node.config)["browsers"].startswith("wss://bus.example.com/app/KEY")
        (tmp_path / "riverbus.toml").write_text('http.public_url = "http://[2001:db8::1]:8080"')
        site.node.reload()
        assert (await site.admin.get("/api/apps/7")).json()["http"] == "http://[2001:db8::1]:8080"


@pytest.mark.parametrize(
    "url", ["a.example", "wss://a", "https://", "https://a/ws", "https://a?b", "https://u:hidden@a"]
)
def test_more_or_less_than_an_origin_is_refused(url):
    with pytest.raises(ConfigError, match="must be http") as refusal:
        load(environ={"RIVERBUS_HTTP_PUBLIC_URL": url})
    assert "hidden" not in str(refusal.value)
