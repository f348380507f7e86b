"""Checks the URLs that a relay derives from Django's real backends. It configures Django, so it runs as a program."""

from pathlib import Path

import pymysql
import pytest
from django.conf import settings
from django.db import ConnectionHandler
from psycopg.conninfo import conninfo_to_dict

from riverbus.contrib.django.relays import url_of


def url_for(engine, **given):
    database = {"ENGINE": f"django.db.backends.{engine}", "NAME": "shop", **given}
    return url_of(ConnectionHandler({"default": database})["default"])


if __name__ == "__main__":
    settings.configure()
    pymysql.install_as_MySQLdb()
    options = {"sslmode": "require", "pool": True, "isolation_level": 2, "assume_role": "owner", "prepare_threshold": 5}
    url = url_for("postgresql", HOST="/run/pg", OPTIONS=options | {"connection_factory": dict})
    expected = {"dbname": "shop", "host": "/run/pg", "sslmode": "require", "options": "-c role=owner"}
    assert conninfo_to_dict(url) == expected | {"client_encoding": "UTF8"}
    assert url_for("mysql", HOST="/run/my") == "mysql://:@localhost/shop?unix_socket=%2Frun%2Fmy"
    assert url_for("mysql", HOST="::1", PORT=7, OPTIONS={"ssl": {"ca": "a"}}) == "mysql://:@[::1]:7/shop?ssl_ca=a"
    assert url_for("sqlite3", NAME=Path("/a b/c?")) == "sqlite:////a%20b/c%3F"
    with pytest.raises(ValueError, match="database_url"):
        url_for("mysql", OPTIONS={"ssl_mode": "REQUIRED"})
