"""Files, values and variables, as people and their tools write them."""

from __future__ import annotations

import ssl
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus import certificates, text_files
from riverbus.client.address import parse_url
from riverbus.runtime.config.config import ConfigError, load
from riverbus.runtime.config.warnings import node_warnings
from riverbus.runtime.security.accounts import edge_secrets_of, read_secret
from riverbus.units import parse_bytes, parse_duration
from riverbus.wire.redis.rules import parse_set
from tests.runtime.certificates import Authority

FORMS = [(mark, end) for mark in ("", "\ufeff") for end in ("\n", "\r\n", "\r")]
OTHER_ENCODINGS = ["utf-16", "utf-16-le", "utf-16-be", "utf-32"]
SECRET = "0123456789abcdef"
FILES = {  # by the variable that names the file
    "ACL_FILE": "user ann on >{} ~* +@all\n",
    "RESP_PASSWORD_FILE": "{}\n",
    "BACKUP_PASSPHRASE_FILE": "{}\n",
    "GATEWAY_SECRET_FILE": "{}\n",
    "CONFIG": '[[user]]\npassword = "{}"\n',
}


def saved(text, form):
    mark, end = form
    return (mark + text.replace("\n", end)).encode()


def secrets_in(file, variable, data):
    file.touch(0o600)
    file.write_bytes(data)
    config = load(file if variable == "CONFIG" else None, environ={f"RIVERBUS_{variable}": str(file)})
    passwords = [each for user in config.user for each in (*user.plain(), *user.digests())]
    return passwords or edge_secrets_of(config) or config.backup.read_secret("passphrase")


@pytest.mark.parametrize("variable", FILES)
def test_byte_order_marks_and_line_endings_change_no_secret(tmp_path, monkeypatch, variable):
    monkeypatch.setattr("locale.getencoding", lambda: "latin-1")
    file, text = tmp_path / "file", FILES[variable].format(f"grüß上{SECRET}")
    clean = secrets_in(file, variable, text.encode())
    assert clean
    for form in FORMS:
        for each in (text, text.rstrip(), f"{text}\n"):
            assert secrets_in(file, variable, saved(each, form)) == clean


@pytest.mark.parametrize("variable", FILES)
def test_another_encoding_is_an_error_that_names_the_file(tmp_path, monkeypatch, variable):
    monkeypatch.setattr("locale.getencoding", lambda: "latin-1")
    file, text = tmp_path / "file", FILES[variable].format(SECRET)
    for data in (*map(text.encode, OTHER_ENCODINGS), text.replace("0", "ü").encode("latin-1")):
        with pytest.raises((ConfigError, ValueError), match=f"{file}: .*save the file as UTF-8") as raised:
            secrets_in(file, variable, data)
        assert "abcdef" not in str(raised.value)


def test_a_file_beyond_the_limit_is_refused(monkeypatch):
    monkeypatch.setattr(text_files, "FILE_BYTES_MAX", 10)
    with pytest.raises(OSError, match="a text file must have at most"):
        text_files.read_text(__file__)


def test_certificates_load_however_they_were_saved_and_joined(tmp_path):
    first, second = Authority(tmp_path), Authority(tmp_path, "second")
    cert, key = first.issue("node")
    ca = tmp_path / "both.pem"
    parts = {cert: [cert.read_text()], key: [key.read_text()], ca: [first.ca.read_text(), second.ca.read_text()]}
    for form in FORMS:
        for file, texts in parts.items():
            file.write_bytes(b"".join(saved(text, form) for text in texts))
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        certificates.load(server, cert, key, ca)
        assert len(server.get_ca_certs()) == len(certificates.client_context(ca, cert, key).get_ca_certs()) == 2


def test_a_certificate_may_follow_attributes_in_latin_1_as_openssl_writes_them(tmp_path):
    cert, key = Authority(tmp_path).issue("node")
    cert.write_bytes("Bag Attributes\n    friendlyName: Müller\n".encode("latin-1") + cert.read_bytes())
    assert certificates.client_context(cert, cert, key).cert_store_stats()["x509"] == 1


def test_certificates_joined_without_a_newline_are_an_error_that_says_so(tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("node")
    cert.write_text(cert.read_text().rstrip() + authority.ca.read_text())
    with pytest.raises(ValueError, match="each BEGIN and END has its own line"):
        certificates.client_context(None, cert, key)


def test_an_encoding_error_names_its_line():
    with pytest.raises(OSError, match="line 3: the text is not UTF-8"):
        text_files.decode_text("a\r\nb\r\n# Müller\r\n".encode("latin-1"))


@pytest.mark.parametrize("encoding", OTHER_ENCODINGS)
def test_a_certificate_or_a_cluster_secret_in_utf_16_is_an_error(tmp_path, encoding):
    cert, key = Authority(tmp_path).issue("node")
    cert.write_text(cert.read_text(), encoding=encoding)
    with pytest.raises(ValueError, match=f"{cert}: .*save the file as UTF-8, in PEM format"):
        certificates.client_context(None, cert, key)
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(f"{SECRET}\r\n", encoding=encoding)
    with pytest.raises(ConfigError, match=f"{secret}: .*save the file as UTF-8"):
        read_secret(secret)


@pytest.mark.parametrize("begin", [b"", b"\x80\r\n\0", b"\xef\xbb\xbf", b"\xff\xfe"])
def test_a_secret_stays_its_bytes(tmp_path, begin):
    file = tmp_path / "secret"
    file.touch(0o600)
    file.write_bytes(begin + b"0123456789abcdef\r\n")
    assert read_secret(file) == begin + b"0123456789abcdef"


@pytest.mark.parametrize(
    ("parse", "value", "spellings"),
    [
        (parse_bytes, 2**30, ["1gb", "1Gb", "1Gi", "1GiB", "1 gib", "1024mb", "1073741824 bytes"]),
        (parse_bytes, 10**9, ["1GB", "1G", "1g", "1000M", "1000000kB", "1e9", 1e9, "1_000_000_000"]),
        (parse_bytes, 1_500_000_000, ["1.5GB", "1.5G"]),
        (parse_bytes, 103, ["0.1Ki", ".1kb", "103B"]),
        (parse_duration, 300_000, ["5m", "5min", "5 Minutes", "300SEC", "4m 60s"]),
        (parse_duration, 5_400_000, ["1.5h", "1h30m0s", "1 hour 30 mins"]),
        (parse_duration, 604_800_000, ["1w", "7 days"]),
        (parse_duration, 0, [0, "0", "0s"]),
    ],
)
def test_spellings_of_a_value(parse, value, spellings):
    assert {each: parse(each) for each in spellings} == dict.fromkeys(spellings, value)


def test_what_is_ambiguous_is_refused():
    for size in ("1.000", "1,000", 1.5, "50%", "1e999", "9" * 5000, float("inf")):
        with pytest.raises(ValueError, match="is not a size"):
            parse_bytes(size)
    for duration in ("1M", "1 month", "1h30", "1.2.3s", "1 5m", False):
        with pytest.raises(ValueError, match="is not a duration"):
            parse_duration(duration)


@given(st.text("0159._ eEkKiIbBmMsh+-", max_size=12), st.sampled_from([parse_bytes, parse_duration]))
def test_any_text_is_an_amount_or_a_value_error(text, parse):
    with suppress(ValueError):
        assert parse(text) >= 0


def test_rules_and_urls_take_the_units_too():
    rule = parse_set(b"BUS.RULE SET a AGE 1.5min PAYLOAD 1Ki BYTES 1gb WINDOW 5M".split())
    assert (rule.age_ms, rule.payload, rule.size, rule.window_ms) == (90_000, 1024, 10**9, 300_000)
    assert parse_url("redis://host?deadline=1min").deadline == 60


def test_choices_may_be_in_any_case():
    flags = {"channel": [{"match": "a", "durability": "None"}], "node": {"admit": "Secret"}}
    config = load(flags=flags, environ={"RIVERBUS_LOG_FORMAT": "JSON", "RIVERBUS_TLS_CLIENT_CERTIFICATES": "Optional"})
    assert (config.channel[0].durability, config.node.admit, config.log.format) == ("none", "secret", "json")
    assert config.tls.client_certificates == "optional"
    for typed, level in (("INFO", "info"), ("WARN", "warning"), ("notice", "info")):
        assert load(environ={"RIVERBUS_LOG_LEVEL": typed}).log.level == level


@pytest.mark.parametrize("name", ["limits.retained", "limits.disk_reserve", "history.bytes", "journal.size"])
def test_a_size_that_lacks_its_unit_is_warned_of(name):
    section, key = name.split(".")
    config = load(flags={section: {key: 512}}, environ={})
    assert node_warnings(config, {}) == [f'{name}: is only 512 bytes; for more, write a unit, such as "512MiB"']
