"""The table of all refusals of the web port: each has a code, a status, a text and advice.

Code that refuses calls a row with its values, as in `BadRequest(Cause.BODY_TOO_LARGE(most=1024))`. The client gets the
text and the code, and the app's debug log adds the advice. docs/reference/error-codes.md is generated from this table.

A row's name is its code, so it never changes. A text may change, except for the words that released clients match
(tests/runtime/pusher/test_error_codes.py). No value may be a secret, a signature or a part of a token.
"""

from __future__ import annotations

from enum import Enum, unique

from riverbus.limits import WEB_CHANNEL_LENGTH_MAX

_QUOTED_LENGTH_MAX = 150
_DOCTOR = "Retry, on another node if possible. If the error persists, run `riverbus doctor`."
_EXPIRED = "Make the client fetch a new credential before the old one expires, and check the backend's clock."
_PRESENCE_FULL = (
    "Raise `limits.retained`, or move some apps to another cluster. Signed-in users and occupied channels also "
    "count toward the limit."
)
_RECONNECTS = "The client should reconnect. pusher-js, EventSource and readStream reconnect automatically."
_RETURN = "If this user may return, issue a new token or reconnect the client."
_WEBSOCKET = "Use a WebSocket library that follows RFC 6455, and check that no proxy modifies the traffic."


class Reason(str):
    """The text of one refusal, which knows its row. msgspec encodes only `str(reason)`."""

    __slots__ = ("cause",)
    cause: Cause

    def about(self, name: str) -> Reason:
        """Returns this reason with a name in front, for a request that has several."""
        return _reason(self.cause, f"{name}: {self}")


def _reason(cause: Cause, text: str) -> Reason:
    reason = Reason(text)
    reason.cause = cause
    return reason


def _quoted(text: str) -> str:
    """Returns a client's text with escapes, or only its length. The debug log could not redact a secret that is cut."""
    return repr(text) if len(text) <= _QUOTED_LENGTH_MAX else f"{len(text)} characters"


@unique
class Cause(Enum):
    """A row of the table.

    `status` is that of an HTTP response or a subscription error. `socket_code` is that of `pusher:error` or a close
    frame. Either is 0 if the row has none of its own. A `problem` is worded by a parser or by another layer.
    """

    def __init__(self, status: int, socket_code: int, text: str, advice: str) -> None:
        self.code = self.name.lower()
        self.status = status
        self.socket_code = socket_code
        self.text = text
        self.advice = advice

    def __call__(self, **values: object) -> Reason:
        """Returns the row's text with these values. `got` is what the client has sent."""
        if isinstance(got := values.get("got"), str):
            values["got"] = _quoted(got)
        return _reason(self, self.text.format_map(values))

    # --- apps and connections -----------------------------------------------------------------------------------------

    APP_KEY_UNKNOWN = (
        403,
        4001,
        "there is no app with this key: see `riverbus app list`, or run `riverbus app add`",
        "Configure the client with an app key from `riverbus app list`. Check that you did not use the app ID instead.",
    )
    APP_ID_UNKNOWN = (
        404,
        0,
        "there is no such app: check the backend's app id, or run `riverbus app add`",
        "Configure the backend with an app ID from `riverbus app list`.",
    )
    APP_DISABLED = 403, 4003, "this app is disabled", "Turn on the app's `enabled` setting."
    APP_UNCONFIRMED = 503, 4100, "this node can't find out now whether there is such an app; retry is safe", _DOCTOR
    APP_CHANGED = 503, 4200, "this app's settings have changed; retry is safe", _RECONNECTS
    APP_ONLY_LOCAL = (
        403,
        4009,
        "the built-in app is for this machine: run `riverbus app add`, or add an [[app]] to the configuration",
        "Add an app and configure clients and backends with its key, or connect with the host name localhost.",
    )
    ORIGIN_NOT_ALLOWED = (
        403,
        4009,
        "this app does not allow the origin {origin}",
        "Add this origin, including its scheme and port, to the app's `origins` setting.",
    )
    NATIVE_CLIENTS_OFF = (
        403,
        4009,
        "this app allows only its origins: see native_clients",
        "This client is not a browser. To allow it, turn on the app's `native_clients` setting.",
    )
    APP_FULL = 429, 4100, "this app is at its connection limit on this node", "Raise the app's `connections` setting."
    NODE_FULL = (
        429,
        4100,
        "this node is at its connection limit",
        "Add nodes or edges, or raise the open-file limit.",
    )
    NODE_NEARLY_FULL = (
        429,
        4100,
        "this node is at its connection limit, and this connection makes room for an app that has fewer",
        "Add nodes or edges, or raise the open-file limit.",
    )
    NODE_OVERLOADED = (
        503,
        4100,
        "this node is too busy for a new connection; try again",
        "Add workers, edges or nodes.",
    )
    NODE_OUT_OF_FILES = (
        503,
        0,
        "this node is at its connection limit: it can open no more files",
        "Raise the open-file limit, or add nodes or edges.",
    )
    CONNECTIONS_TOO_FAST = (
        429,
        4100,
        "too many new connections from this address",
        "If the node is behind a proxy, set `http.proxies`. Otherwise, raise the app's `connections_per_second` "
        "setting.",
    )
    PING_UNANSWERED = (
        0,
        4201,
        "there was no answer to a ping",
        "The client was suspended or lost its network connection. Clients must reply to pusher:ping with pusher:pong.",
    )
    CLIENT_DROPPED = 0, 4100, "{problem}", "The node disconnected this client. Check the node's log for the reason."
    RESUME_NAME_INVALID = (
        0,
        4302,
        "this client won't resume: the name after /page/ must have up to 64 letters, digits, - and _",
        "Use a random name, such as a UUID.",
    )
    RESUME_NAMES_FULL = (
        0,
        4302,
        "this client won't resume: too many clients resume by name",
        "Use resume.js, which resumes by message ID instead of by name.",
    )
    RESUME_UNAVAILABLE = 0, 4100, "this client's resume position is unavailable now; retry is safe", _DOCTOR

    # --- the node and its cluster -------------------------------------------------------------------------------------

    NO_MAJORITY = (
        0,
        4100,
        "this node reaches no majority of its cluster, or cannot keep up with it",
        "This node cannot reach a quorum or a leader, or has fallen behind. Run `riverbus doctor` to see why.",
    )
    ACCESS_UNCONFIRMED = (
        0,
        4301,
        "this node cannot confirm this client's access until it has caught up with the log; retry is safe",
        "A long transaction may be delaying the node. If the error persists, run `riverbus doctor`.",
    )
    NODE_STOPS = 0, 4200, "this node stops", _RECONNECTS
    NODE_NOT_READY = 503, 0, "not ready", _DOCTOR
    NODE_BUSY = (
        503,
        0,
        "this node has too many requests under way; retry is safe",
        "Send fewer large requests concurrently, or spread them across the nodes.",
    )
    NOT_DONE = 503, 0, "not done: {problem}", _DOCTOR
    STORAGE_FULL = (
        507,
        0,
        "not done: {problem}",
        "If the text names an app, delete data of that app or raise the limit that it names. Otherwise, run "
        "`riverbus doctor` to see which resource is full.",
    )
    STORAGE_FULL_MIDWAY = (
        507,
        0,
        "only some of the request's channels have its events: {problem}",
        "Delete data of the app or raise the limit. Then repeat the request with the same idempotency key.",
    )
    OUTCOME_UNKNOWN = (
        504,
        0,
        "it may be done, or not: repeat it with the same idempotency key",
        "Send events with an idempotency key, so that retries are safe. If the error persists, run `riverbus doctor`.",
    )
    INTERNAL_ERROR = 500, 0, "{problem}", "This is a bug in Riverbus. Please report it, and include the node's log."

    # --- HTTP and WebSocket -------------------------------------------------------------------------------------------

    HTTP_INVALID = (
        400,
        0,
        "{problem}",
        "Check that the client and any proxies use HTTP/1.1, and use TLS only if TLS is enabled on this port.",
    )
    HTTP_TOO_SLOW = (
        408,
        0,
        "{problem}",
        "Send the entire request without pauses, and check that its Content-Length is correct.",
    )
    URL_TOO_LONG = 414, 0, "{problem}", "Shorten the URL by using fewer channels or a smaller token."
    EXPECT_UNSUPPORTED = 417, 0, "{problem}", "Remove the Expect header."
    HEADERS_TOO_LONG = (
        431,
        0,
        "{problem}",
        "Configure the proxy to remove cookies, which Riverbus never reads, or use a smaller token.",
    )
    HTTP_UNSUPPORTED = (
        501,
        0,
        "{problem}",
        "Use a standard HTTP method. The only supported Transfer-Encoding is chunked.",
    )
    HTTP_VERSION_UNSUPPORTED = 505, 0, "{problem}", "Configure the client or the proxy to use HTTP/1.1."
    CLIENT_GONE = (
        400,
        0,
        "the client has gone before its request was handled",
        "Increase the timeout of the client or its proxy.",
    )
    PATH_UNKNOWN = (
        404,
        0,
        "no such path: clients connect to /app/KEY or /sse/KEY/CHANNEL, and backends use /apps/ID/events and others",
        "Check the host, port and path that the client or backend is configured with.",
    )
    PATH_ENDS_WITH_SLASH = (
        404,
        0,
        "this path must not end with a slash",
        "Remove the trailing slash. Riverbus does not redirect a URL that contains a token.",
    )
    METHOD_NOT_ALLOWED = (
        405,
        0,
        "this path allows only {methods}",
        "Use one of the allowed methods. A redirect may have changed a POST into a GET.",
    )
    PREFLIGHT_REFUSED = 400, 0, "other origins may use only {methods}", "Use one of the allowed methods."
    LENGTH_MISSING = (
        411,
        0,
        "a request with a body needs Content-Length, or Transfer-Encoding: chunked",
        "Check that the HTTP library sends the request body, and that every proxy forwards it.",
    )
    BODY_TOO_LARGE = (
        413,
        0,
        "a request's body must have at most {most} bytes",
        "Send fewer or smaller events in each request.",
    )
    BODY_ENCODING_UNSUPPORTED = 415, 0, "{problem}", "Encode the body as UTF-8, and disable request compression."
    BODY_INVALID = (
        400,
        0,
        "the request must have the JSON fields of this route: {problem}",
        "Correct the field that the error names. An event's `data` must be a string, so encode objects as JSON first.",
    )
    PARAMETER_INVALID = (
        400,
        0,
        "{name} must be {rule}, got {got}",
        "Correct the request parameter that the error names.",
    )
    HEADER_INVALID = 400, 0, "{name} must {rule}, got {got}", "Correct the request header that the error names."
    UPGRADE_MISSING = (
        426,
        0,
        "this path is for WebSockets: proxies must pass Upgrade and Connection",
        "Configure the proxy to use HTTP/1.1 and to forward the Upgrade and Connection headers.",
    )
    WEBSOCKET_VERSION_UNSUPPORTED = 426, 0, "Sec-WebSocket-Version must be 13, got {got}", _WEBSOCKET
    WEBSOCKET_KEY_INVALID = 400, 0, "Sec-WebSocket-Key is missing, or is not 16 bytes in base64", _WEBSOCKET
    WEBSOCKET_EXTENSIONS_INVALID = 400, 0, "Sec-WebSocket-Extensions is malformed: {problem}", _WEBSOCKET
    FRAME_INVALID = 0, 1002, "{problem}", _WEBSOCKET
    MESSAGE_DAMAGED = (
        0,
        1007,
        "{problem}",
        "Encode text as UTF-8. If the message was compressed, disable compression in the client.",
    )
    MESSAGE_TOO_LARGE = 0, 1009, "{problem}", "Send smaller messages, or raise the app's `data` setting."
    FIRST_MESSAGE_TOO_LARGE = (
        0,
        4009,
        "{problem}, and each connection begins with a longer one",
        "Reduce the size of `channel_data`, `user_data` or the first event that the client sends.",
    )
    MESSAGE_INVALID = (
        0,
        4302,
        "{problem}",
        "Send a JSON object with `event` and `data` fields. A client event must have a name that begins with client-, "
        "and must specify a channel.",
    )

    # --- signatures ---------------------------------------------------------------------------------------------------

    SIGNATURE_MISSING = (
        401,
        0,
        "the query has no {name}: the request must be signed",
        "Sign the request. Pusher's server libraries do this automatically.",
    )
    SIGNATURE_KEY_WRONG = (
        401,
        0,
        "auth_key is not this app's key",
        "The backend uses this app's ID with a different app's key. Configure the ID and key of the same app.",
    )
    SIGNATURE_WRONG = (
        401,
        0,
        "auth_signature is not that of {signed!r}",
        "Configure the backend with this app's secret, and check that no proxy changes the path or the query string.",
    )
    TIMESTAMP_INVALID = (
        401,
        0,
        "auth_timestamp must be a whole number of seconds since 1970, got {got}",
        "Round the timestamp to whole seconds.",
    )
    TIMESTAMP_SKEWED = (
        401,
        0,
        "auth_timestamp is more than {most} s apart from this node's clock: it is {apart}",
        "Synchronize the clocks of the backend and this node with NTP, and check that the timestamp is in seconds.",
    )
    BODY_MD5_WRONG = (
        401,
        0,
        "body_md5 is not that of the body: it must be the MD5 of the bytes that are sent, in hex",
        "The body changed after it was signed. Check the backend's library and any proxies.",
    )
    AUTH_MISSING = (
        401,
        0,
        "auth is missing: it must be the signature of {signed} by this app's secret",
        "Configure the client with the backend's auth endpoint, and check that the endpoint returns JSON with an "
        "`auth` field.",
    )
    AUTH_KEY_WRONG = (
        401,
        0,
        "auth begins with another key than this app's: it must be KEY:SIGNATURE, the signature of {signed}",
        "The backend signed for a different app. Configure the backend with this app's key and secret.",
    )
    AUTH_WRONG = (
        401,
        0,
        "auth is not the signature of {signed} by this app's secret",
        "Configure the backend with this app's secret, and make it sign exactly the string in the error. Do not cache "
        "responses of the auth endpoint, because each is valid for only one socket ID.",
    )
    AUTH_EXPIRED = 401, 0, "auth has expired: ask for a new one", _EXPIRED

    # --- tokens -------------------------------------------------------------------------------------------------------

    CREDENTIAL_MISSING = (
        401,
        0,
        "send Authorization: Bearer with the app's secret or a token, or add ?token=",
        "Give the reader a token. If the reader already sends a token, a proxy is removing it.",
    )
    CREDENTIAL_UNKNOWN = (
        401,
        0,
        "this is neither the app's secret nor a token: send one of them as Authorization: Bearer",
        "A backend must send this app's secret, not its key. A browser may have sent the request before receiving its "
        "token.",
    )
    SECRET_IN_URL = (
        401,
        0,
        "the app's secret must not be in a URL: send it as Authorization: Bearer",
        "Give browsers a token instead of the secret. Rotate the secret if a browser or a proxy has seen it.",
    )
    SECRET_TOO_SHORT = (
        401,
        0,
        "tokens need a secret of {least} bytes, and this app's is shorter",
        "Configure a longer secret for the app.",
    )
    SECRET_IS_PUBLIC_KEY = (
        401,
        0,
        "this app's secret looks like a public key, so it can't sign tokens",
        "Configure a random secret for the app.",
    )
    TOKEN_TOO_LARGE = (
        401,
        0,
        "a token must have at most {most} bytes, got {got}",
        "Reduce the token's `info`, and replace long lists of names with a prefix that ends in `*`. For an identity "
        "provider's tokens, set `tokens.max_bytes`.",
    )
    TOKEN_MALFORMED = (
        401,
        0,
        "a token must be a JWT: {rule}",
        "Send only the token, without quotes and without the surrounding JSON that your token endpoint returns.",
    )
    TOKEN_SIGNATURE_WRONG = (
        401,
        0,
        "the token is not signed with this app's secret by HS256",
        "Sign the token with this app's secret. To accept an identity provider's tokens, configure the app's `tokens` "
        "setting.",
    )
    TOKEN_HEADER_INVALID = (
        401,
        0,
        "the token's header must be a JSON object with the alg HS256, and without crit",
        "Use your JWT library's default header for HS256.",
    )
    TOKEN_CLAIM_INVALID = (
        401,
        0,
        "the token's {claim} must {rule}",
        "The signature is valid. Correct this claim in the backend code that issues the token.",
    )
    TOKEN_TIME_INVALID = (
        401,
        0,
        "the token's {claim} must be a number of seconds since 1970",
        "Set both `iat` and `exp` in the token, in seconds and not milliseconds.",
    )
    TOKEN_OVER_LIMIT = (
        401,
        0,
        "{problem}",
        "Issue the token with a shorter lifetime, or correct its `sub` or `rights`. Write a permission as `answers/7` "
        "for one name, or `answers/*` for many. For an identity provider's tokens, see `tokens.max_lifetime` and "
        "`tokens.max_rights`.",
    )
    TOKEN_AHEAD = (
        401,
        0,
        "the token's {claim} is more than {most} s ahead of this node's clock",
        "Synchronize the clocks of the backend and this node with NTP.",
    )
    TOKEN_EXPIRED = 401, 0, "the token has expired: its exp is in the past", _EXPIRED
    TOKEN_REVOKED = (
        401,
        0,
        "the token is revoked: its iat is not after the last revocation for its sub",
        "If this user should still have access, issue a new token.",
    )
    TOKEN_SECRET_REMOVED = (
        401,
        0,
        "the token's secret is no longer one of this app's",
        "Issue a new token that is signed with the app's current secret.",
    )
    TOKEN_IN_URL = (
        401,
        0,
        "a token with rights.{right} must not be in a URL: send it as Authorization: Bearer",
        "If you need a token in a URL, issue a second token without this permission.",
    )
    TOKEN_USER_MISSING = (
        403,
        0,
        "the token has no sub, which {purpose} needs",
        "Issue the token with a user ID in its `sub` claim.",
    )
    TOKEN_USER_CHANGED = (
        0,
        4009,
        "the token's sub is not that of the token that it replaces",
        "Renew with a token for the same user. To switch users, open a new connection.",
    )
    TOKEN_LACKS_CHANNEL = (
        403,
        0,
        "the token's rights.subscribe does not have {channel}",
        "Add the channel name, without the app's prefix, to the token's `rights.subscribe`.",
    )
    HISTORY_NOT_GRANTED = (
        403,
        0,
        "the client may not read events of {channel} from before it subscribed",
        "To resume, pass a whole ID that the client received in this channel, with its signature. To allow earlier "
        "events, add the channel to the app's `open_history` or to the token's `rights.history`.",
    )
    TOKEN_LACKS_STREAM = (
        403,
        0,
        "the token's rights.{right} do not have this stream",
        "If this user should have access, add the stream's name to the token. Write the name as it appears in the "
        "URL, without a prefix.",
    )

    # --- identity providers -------------------------------------------------------------------------------------------

    PROVIDER_UNAVAILABLE = (
        503,
        4100,
        "the token can't be checked now, as the provider's keys are not available ({problem}); retry is safe",
        "Run `riverbus doctor`. Every node must be able to reach the URL in the app's `tokens.jwks` setting.",
    )
    PROVIDER_ALGORITHM_WRONG = (
        401,
        0,
        "the token is not signed with this app's secret by HS256, nor by its provider with one of the app's "
        "tokens.algorithms ({algorithms})",
        "Configure the identity provider to use a listed algorithm, or sign the token with this app's secret.",
    )
    PROVIDER_HEADER_INVALID = (
        401,
        0,
        "a provider's token must have no crit, and a kid of at most {most} characters",
        "Send the identity provider's access token or ID token unmodified.",
    )
    PROVIDER_ISSUER_WRONG = (
        401,
        0,
        "the token's iss is not the app's tokens.issuer",
        "Copy the token's `iss` claim into `tokens.issuer` exactly, including any trailing slash.",
    )
    PROVIDER_AUDIENCE_MISSING = (
        401,
        0,
        "the token must have the app's tokens.audience as its aud, unless tokens.allow_no_audience is set",
        "Request a token for this audience from the identity provider.",
    )
    PROVIDER_AUDIENCE_WRONG = (
        401,
        0,
        "the token's aud is not the app's tokens.audience",
        "Request a token for this audience from the identity provider, or add the token's `aud` claim to "
        "`tokens.audience`.",
    )
    PROVIDER_USER_MISSING = (
        401,
        0,
        "the token has no sub, so it could not be revoked",
        "Request a token that identifies a user from the identity provider.",
    )
    PROVIDER_KEY_UNKNOWN = (
        401,
        0,
        "the token is signed with no key of the app's tokens.jwks that is usable for its algorithm",
        "Set `tokens.jwks` to the identity provider's `jwks_uri`. If the provider has rotated its keys, fetch a new "
        "token.",
    )
    PROVIDER_KEY_REMOVED = (
        401,
        0,
        "the provider has removed the key that signed the token",
        "Make the client fetch a new token.",
    )
    PROVIDER_SIGNATURE_WRONG = (
        401,
        0,
        "the token is not signed with the provider's key that it names",
        "The token was modified, or it was issued for one of the identity provider's own APIs.",
    )
    PROVIDER_CHANGED = (
        401,
        0,
        "the app's setting tokens has changed",
        "The client reconnects, and then has the permissions that the new setting grants.",
    )
    PROVIDER_TOKEN_IN_URL = (
        401,
        0,
        "the app's tokens.rights.write lets this token write, so it must not be in a URL: send it as Authorization: "
        "Bearer",
        "Read the stream with readStream, which sends the token in a header, or remove `write` from `tokens.rights`.",
    )

    # --- channels -----------------------------------------------------------------------------------------------------

    CHANNEL_NAME_INVALID = (
        400,
        0,
        f"a channel's name must have 1 to {WEB_CHANNEL_LENGTH_MAX} of the characters A-Z a-z 0-9 _-=@,.; "
        "but got {got}",
        "Replace unsupported characters, such as colons and slashes, and omit the app's prefix.",
    )
    CHANNEL_OF_OTHER_USER = (
        401,
        0,
        "only clients that are signed in as this user may subscribe to {channel}",
        "Call pusher.signin() to sign in as this user before subscribing.",
    )
    CHANNEL_NOT_PRESENCE = (
        400,
        0,
        "{channel} is no presence channel: it has no {wanted}",
        "Use a channel whose name begins with presence-, or request `subscription_count` instead.",
    )
    CHANNEL_PUBLIC = (
        400,
        0,
        "{channel} is public, so anybody may subscribe: use a private or a presence channel",
        "Use a channel whose name begins with private- or presence-.",
    )
    CHANNELS_TOO_MANY = (
        413,
        0,
        "a connection may have {most} channels: the app's setting is channels_per_connection",
        "Unsubscribe from channels that the client no longer needs, or raise the app's `channels_per_connection` "
        "setting.",
    )
    CHANNELS_NEED_PREFIX = (
        400,
        0,
        "these are too many channels for one answer: set filter_by_prefix",
        "Use `filter_by_prefix` to request the channels of one prefix at a time.",
    )
    SUBSCRIPTIONS_FULL = (
        413,
        0,
        "subscriptions take all of this node's limits.client_memory",
        "Raise `limits.client_memory`, or add nodes or edges.",
    )
    HISTORY_BOUND_UNSUPPORTED = (
        400,
        0,
        "history has no {name}: use cursor, which takes an event's id",
        "To select events by time, use TIME-0 as the cursor. An event ID begins with the event's time in milliseconds.",
    )
    SSE_CHANNELS_TOO_MANY = (
        400,
        0,
        "an event stream must have at most {most} channels, got {got}: {remedy}",
        "Spread the channels across several server-sent events (SSE) streams.",
    )
    SSE_LIST_INVALID = (
        400,
        0,
        "{problem}: write a comma in a name as %2C",
        "List each channel once, and separate the names with single commas.",
    )
    SSE_NAMES_CLASH = (
        400,
        0,
        "{one} and {other} can't share a stream, as their hashes are equal: open a second one",
        "Read the two channels in separate server-sent events (SSE) streams, or rename one of them.",
    )
    SSE_URL_TOO_LONG = (
        414,
        0,
        "with so many channels the URL may have {most} bytes, to leave room for Last-Event-ID",
        "Use one token instead of a signature for each channel, or open a second server-sent events (SSE) stream.",
    )

    # --- users and members --------------------------------------------------------------------------------------------

    USER_ID_INVALID = (
        400,
        0,
        "a user's id must have 1 to {most} characters, got {got}",
        "Use the same user ID that the auth endpoint signs.",
    )
    USER_DATA_INVALID = (
        0,
        4009,
        "user_data must be a JSON object with an id: {problem}",
        "Correct the `user_data` that your sign-in endpoint returns.",
    )
    USER_CHANGED = 0, 4009, "this client is signed in as another user", "To switch users, open a new connection."
    USERS_TOO_MANY = (
        0,
        4200,
        "this connection has had more users than it may have channels",
        "Make the auth endpoint sign the same `user_id` for all channels of a connection.",
    )
    WATCHLIST_TOO_LONG = (
        0,
        4302,
        "a watchlist must have at most {most} users, got {got}",
        "Shorten the watchlist that the backend signs, or use a presence channel.",
    )
    MEMBER_DATA_INVALID = (
        401,
        0,
        "channel_data must be a JSON object with a user_id: {problem}",
        "For a presence channel, the auth endpoint must sign the user's data and return it as `channel_data`.",
    )
    MEMBER_ID_INVALID = (
        401,
        0,
        "a user's id must have 1 to {most} characters, got {got}",
        "Correct the user ID that the backend signs, and check that the user is logged in to your application.",
    )
    MEMBER_TOO_LARGE = (
        401,
        0,
        "this user has {got} bytes, and may have {most}: the app's setting is member_bytes",
        "Reduce the `user_info` that the backend signs, or raise the app's `member_bytes` setting.",
    )
    MEMBER_NOT_STORED = 0, 4100, "the cluster can't store this member now; retry is safe", _DOCTOR
    MEMBERS_TOO_MANY = (
        413,
        0,
        "a channel may have {most} members: the app's setting is members",
        "Raise the app's `members` setting.",
    )
    PRESENCE_FULL = 413, 0, "the cluster has as many members as it may", _PRESENCE_FULL
    PRESENCE_DELAYED = 413, 0, "the cluster has as many members as it may: {effect} until there is room", _PRESENCE_FULL
    USER_BANNED = 401, 4009, "the app has ended all connections of this user", _RETURN
    USER_REMOVED = 403, 0, "the app has removed this user from {channel}", _RETURN
    ACCESS_CHANGED = 0, 4200, "this connection is older than a change of its user's access", _RECONNECTS
    REVOCATIONS_FULL = 507, 0, "{problem}", "Retry after older revocations have expired, or rotate the app's secret."
    AUTH_OUTDATED = (
        401,
        4200,
        "this authorization names no user, and may be older than a removal from the channel: ask for a new one",
        "No action is needed if clients authorize again. To spare them, sign them in, or sign a user_id in "
        "channel_data.",
    )
    SSE_ISSUED_MISSING = (
        401,
        0,
        "a user was removed from this channel, so a signed URL must state when it was issued",
        "Add `issued` with the current time in Unix seconds, and sign `sse:EXPIRES:ISSUED:CHANNEL`.",
    )
    SSE_ISSUED_INVALID = (
        401,
        0,
        "issued must be a time in Unix seconds, at most {ahead} s from now and at most {most} s before expires",
        "Sign the URL with the current time and a shorter lifetime.",
    )

    # --- events -------------------------------------------------------------------------------------------------------

    EVENT_NAME_INVALID = (
        400,
        4301,
        "an event's name must have 1 to {most} characters, and not begin with pusher: or pusher_internal:, got {got}",
        "Rename the event.",
    )
    EVENT_CHANNELS_INVALID = (
        400,
        0,
        "an event must have 1 to {most} channels, got {got}",
        "Set the event's `channel` or `channels` field. To reach more channels than the limit allows, send several "
        "events.",
    )
    EVENT_NOT_TEXT = 400, 0, "an event's data must be UTF-8", "Encode binary data as text, for example with base64."
    EVENT_TOO_LARGE = (
        413,
        4301,
        "an event's data must have at most {most} bytes, got {got}",
        "Send less data, such as an ID that the client uses to fetch the rest, or raise the app's `data` setting.",
    )
    EVENT_BATCH_INVALID = (
        400,
        0,
        "a batch must have 1 to {most} events, got {got}",
        "Split a large batch into several requests, and do not send empty batches.",
    )
    EVENTS_TOO_FAST = (
        429,
        0,
        "app {app} may make {most} events and writes a second at each node: the app's setting is events_per_second",
        "Send events at a lower rate, or raise the app's `events_per_second` setting.",
    )
    PAYLOAD_TOO_LARGE = (
        413,
        0,
        "a message of {name} must have at most {most} bytes",
        "Send smaller messages, or raise `payload` in the channel rule that matches this name.",
    )
    IDEMPOTENCY_KEY_TOO_LONG = (
        400,
        0,
        "an idempotency key must have at most {most} bytes, got {got}",
        "Use a shorter key, such as a UUID or a hash of the original key.",
    )
    IDEMPOTENCY_UNSUPPORTED = (
        400,
        0,
        "{channel} has durability none, so it remembers no idempotency keys: leave out the key",
        "If you need safe retries, give the channel a rule with a durability other than `none`.",
    )
    CLIENT_EVENTS_OFF = (
        0,
        4301,
        "client events are off: to allow them, set client_events = true in the app's settings",
        "Turn on the app's `client_events` setting.",
    )
    CLIENT_EVENT_CHANNEL_INVALID = (
        0,
        4301,
        "a client event must go to a private or presence channel that is not encrypted, got {got}",
        "Use an unencrypted private or presence channel, or publish the event from the backend.",
    )
    CLIENT_EVENT_UNSUBSCRIBED = (
        0,
        4301,
        "this client is not subscribed to {channel}",
        "Wait for pusher:subscription_succeeded before sending client events.",
    )
    CLIENT_EVENT_NOT_STORED = (
        0,
        4301,
        "the webhook of {event} was not stored in time, so nobody has it; retry is safe",
        _DOCTOR,
    )
    CLIENT_EVENTS_TOO_FAST = (
        0,
        4301,
        "a client may send {most} client events a second",
        "Send client events at a lower rate, or raise the app's `client_events_per_second` setting.",
    )
    WEBHOOKS_BUSY = (
        0,
        4301,
        "clients of this node send more client events than webhooks can take",
        "Send client events at a lower rate, or restrict the webhook to fewer events or channels.",
    )

    # --- streams ------------------------------------------------------------------------------------------------------

    STREAM_APP_UNKNOWN = (
        404,
        0,
        "there is no app with this key: streams are at /streams/KEY/NAME, and `riverbus app add` adds an app",
        "Put an app key from `riverbus app list` in the URL. Check that you did not use the app ID instead.",
    )
    STREAM_NAME_INVALID = 400, 0, "a stream's name must {rule}", "Use a name such as answers/7."
    STREAM_QUERY_INVALID = (
        400,
        0,
        "{name} must be {rule}",
        "Correct the parameter that the error names. Its value is not shown, because a query string may contain a "
        "token.",
    )
    STREAM_EMBEDDED = (
        403,
        0,
        "a stream is no script, style, image or frame: read it by fetch or EventSource",
        "Read the stream with fetch, and insert its data into the page with JavaScript.",
    )
    STREAM_FORKS_UNSUPPORTED = (
        400,
        0,
        "forks (Stream-Forked-From) are not supported",
        "Create a new stream, and copy the messages into it.",
    )
    STREAM_SUBSCRIPTIONS_UNSUPPORTED = (
        400,
        0,
        "subscriptions (names under __ds/) are not supported: use a consumer group",
        "Read the stream's key with XREADGROUP, or use a webhook.",
    )
    STREAM_NOT_FOUND = (
        404,
        0,
        "there is no such stream: the key {key} does not exist",
        "If you write with XADD, use this exact key, including the app's prefix, in database 0. If the key is "
        "correct, the stream has expired or this request arrived before the first write.",
    )
    STREAM_EXISTS = (
        409,
        0,
        "the stream exists, and differs in Content-Type, expiry or Stream-Closed",
        "Append to the existing stream, delete it first, or use a different name.",
    )
    STREAM_KEY_TAKEN = (
        409,
        0,
        "this name is a key of another type: use another name, or delete the key",
        "A Redis client created this key. Run TYPE on the key to see its type.",
    )
    STREAM_CLOSED = (
        409,
        0,
        "the stream is closed",
        "Stop writing to this stream. The answer has ended, or a reader has stopped it.",
    )
    STREAM_TYPE_DIFFERS = (
        409,
        0,
        "the stream has another Content-Type: send the one that it was created with",
        "Send a HEAD request to find out the stream's Content-Type.",
    )
    STREAM_EXPIRY_TWICE = (
        400,
        0,
        "a request must have Stream-TTL or Stream-Expires-At, and not both",
        "Remove one of the two headers.",
    )
    STREAM_SEQ_STALE = (
        409,
        0,
        "Stream-Seq must be above the last one, compared as bytes",
        "Pad numbers with leading zeros, because 10 sorts before 9 when compared as bytes.",
    )
    STREAM_TOO_LARGE = (
        413,
        0,
        "the stream would be larger than this app's stream_bytes",
        "Start a new stream, or raise the app's `stream_bytes` setting.",
    )
    STREAM_OUTCOME_UNKNOWN = (
        504,
        0,
        "there was no result in time. A write may be done, or not: only a producer's is never doubled",
        "Use a stream writer or the Producer-Id header, so that retries are safe. If the error persists, run "
        "`riverbus doctor`.",
    )
    STORAGE_SHARE_USED = (
        507,
        0,
        "not done: this user has its share of {resource}, and must leave the rest unless the app has stream_shares = "
        "false",
        "Delete streams that you no longer need, or give streams a shorter TTL.",
    )
    READER_SHARE_USED = (
        429,
        0,
        "this user has its share of this node's connections, and must leave the rest unless the app has stream_shares "
        "= false",
        "Close the read connections that this user no longer needs, or add nodes or edges.",
    )
    OFFSET_GONE = (
        410,
        0,
        "the stream does not have this offset: it was trimmed, replaced or restored. Read from offset=-1",
        "Discard the data that the client has already read, and read the stream from the beginning.",
    )
    READ_TIMED_OUT = 503, 0, "the stream could not be read in time; retry is safe", _DOCTOR
    READ_ENDED = 0, 4200, "resume from the last offset", _RECONNECTS
    READ_INTERRUPTED = (
        0,
        4200,
        "the stream is gone, or has been trimmed beyond this offset",
        "The next request fails with status 404 or 410. To retain the stream for longer, raise its TTL.",
    )
    APPEND_INCOMPLETE = (
        400,
        0,
        "an append needs {missing}",
        "Send at least one message, and set Content-Type to the stream's content type.",
    )
    APPEND_NOT_JSON = 400, 0, "the body is not valid JSON: {problem}", "Send one JSON value, or an array of messages."
    APPEND_TOO_LONG = (
        413,
        0,
        "a request must have at most {most} messages, got {got}",
        "Split the array across several requests.",
    )
    PRODUCER_INCOMPLETE = (
        400,
        0,
        "Producer-Id, Producer-Epoch and Producer-Seq must come together",
        "Send either all three headers or none of them.",
    )
    PRODUCER_FENCED = (
        403,
        0,
        "this producer has a later Producer-Epoch: stop writing, or use a higher one",
        "Another process has taken over this Producer-Id. The response contains that process's epoch.",
    )
    PRODUCER_START_INVALID = (
        400,
        0,
        "a new Producer-Epoch must begin with Producer-Seq 0",
        "Restart Producer-Seq at 0 in each new epoch.",
    )
    PRODUCER_SEQ_GAP = (
        409,
        0,
        "Producer-Seq must be the next one: see the header Producer-Expected-Seq",
        "Send the missing appends first.",
    )
    PRODUCERS_TOO_MANY = (
        413,
        0,
        "a stream may have {most} producers: reuse a Producer-Id",
        "When a producer restarts, reuse its Producer-Id and increase its Producer-Epoch.",
    )
    WRITER_REQUEST_INVALID = (
        400,
        0,
        "{problem}",
        "Correct the request's Stream-Writer, `Writer-*` or `Producer-*` headers.",
    )
    WRITER_NEEDS_UPGRADE = (
        501,
        0,
        "{problem}",
        "Only Riverbus 0.6 sends this error. Finalize the upgrade to that release.",
    )
    WRITER_OVER_LIMIT = 413, 0, "{problem}", "Use fewer or shorter steps, or spread the streams across more clients."
    WRITER_STEP_EXISTS = 409, 0, "{problem}", "Give each step of an answer a unique name."
    BATCH_READ_INVALID = (
        400,
        0,
        "a POST without a stream's name must be a batch read: {problem}",
        "To append, put the stream's name in the URL. To read a batch, correct the request body.",
    )
    BATCH_READ_NOT_JSON = (
        406,
        0,
        "a stream in a batch must be JSON, not {content_type}",
        "Read this stream with a separate GET request.",
    )
    BATCH_TOKEN_PENDING = (
        503,
        0,
        "this token can't be verified at once: use it in a GET, which waits for that",
        "Use the token in one GET request first. After that, the token also works in batch reads.",
    )

    # --- the demos ----------------------------------------------------------------------------------------------------

    DEMO_ONLY_LOCAL = (
        404,
        0,
        "only `riverbus dev` serves this, to clients on this machine: for your own app, run `riverbus app add`",
        "Run `riverbus dev` without passwords, configured apps or an added app 1, and open the demo at localhost.",
    )
    DEMO_BUSY = 429, 0, "this node writes {most} answers already: wait for one to end", "Try again in a few seconds."


CAUSES = {cause.code: cause for cause in Cause}
