"""What a refused reader is told, and what its app's debug log advises."""

import time
from urllib.parse import quote

import jwt

from riverbus.commands import StreamWrite
from riverbus.messages.http_streams import JSON
from riverbus.messages.refusals import CAUSES
from tests.kit.jwt_keys import hmac_key
from tests.runtime.streams.streaming import APP, URL, append, streaming, submit, token


async def test_a_404_names_the_key_and_says_nothing_of_other_keys():
    async with streaming() as front:
        url, allowed = "/streams/k/runs/8", token(read=("runs/8",))
        texts = {(await front.client.get(f"{url}?token={allowed}")).text}
        await submit(front, StreamWrite(b"runs/8", "create", content_type=JSON))
        for live in ("", "&live=sse", "&live=long-poll"):
            texts.add((await front.client.get(f"{url}?offset=-1&token={allowed}{live}")).text)
        texts.add((await append(front, 1, url=url)).text)
        assert texts == {"there is no such stream: the key 1:stream:runs/8 does not exist\n"}
        refused = await front.client.get(f"/streams/k/runs/9?token={allowed}")
        assert (refused.status_code, "1:stream" in refused.text) == (403, False)


def signed(secret=APP.secret, **claims):
    now_s = time.time_ns() // 10**9
    return jwt.encode({"iat": now_s, "exp": now_s + 60, "rights": {"read": ["runs/7"]}} | claims, hmac_key(secret))


async def test_each_cause_of_a_tokens_refusal_has_its_advice():
    async with streaming() as front:
        causes = {
            "Sign the token": signed("x" * 32),
            "fetch a new credential": signed(iat=1000, exp=1060),
            "NTP": signed(nbf=2**40),
            "not milliseconds": signed(exp=2**41),
            "a shorter lifetime": signed(iat=1000),
            "Correct this claim": signed(rights={"read": "runs/7"}),
            "Write a permission as": signed(rights={"read": ["*/7"]}),
            "as it appears in the URL": signed(rights={"read": ["1:stream:runs/7"]}),
            "a second token": signed(rights={"write": ["runs/7"]}),
            "without quotes": f'"{signed()}"',
            "before receiving its token": "undefined",
            "Rotate the secret": APP.secret,
            "Give the reader a token": None,
        }
        for advice, credential in causes.items():
            refused = await front.client.get(f"{URL}?token={quote(credential)}" if credential else URL)
            assert advice in CAUSES[refused.headers["riverbus-error"]].advice, refused.text
