"""The kit tells a node's answer from one that a kill has cut short."""

import pytest

from tests.kit.cluster import parse_response


def test_a_truncated_response_is_a_lost_connection():
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
    assert parse_response(answer) == (200, b"{}")
    for size in range(len(answer)):
        with pytest.raises(ConnectionError):
            parse_response(answer[:size])
