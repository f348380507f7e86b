//! The head of a request (RFC 9112, sections 2 to 6), and why one is refused, with the statuses of RFC 9110.
//!
//! httparse has the grammar. It is stricter here wherever a proxy could see the end of a request elsewhere than we do:
//! lines end with CRLF, and a body has one length.

use std::mem::MaybeUninit;

use httparse::{Error, Header, ParserConfig, Status};

/// Others get 501. Routes serve few of these, and answer the rest with 405.
const METHODS: &str = "POST GET HEAD OPTIONS PUT DELETE PATCH TRACE CONNECT QUERY ACL BIND CHECKOUT COPY LINK LOCK \
    M-SEARCH MERGE MKACTIVITY MKCALENDAR MKCOL MOVE NOTIFY PROPFIND PROPPATCH PURGE REBIND REPORT SEARCH SOURCE \
    SUBSCRIBE UNBIND UNLINK UNLOCK UNSUBSCRIBE";
/// The values of these headers are joined if they repeat. Of any other, the last one counts.
const LISTS: [&str; 5] =
    ["x-forwarded-for", "sec-websocket-protocol", "sec-websocket-extensions", "upgrade", "transfer-encoding"];
const TLS_HANDSHAKE: &[u8] = b"\x16\x03";
/// How the two versions of the PROXY protocol begin, behind the empty lines that may precede a request.
const PROXY_V1: &[u8] = b"PROXY ";
const PROXY_V2: &[u8] = b"\0\r\nQUIT\n";
const USUAL_HEADERS: usize = 32;

#[derive(Debug, PartialEq)]
pub struct Refusal {
    pub status: u16,
    pub text: String,
}

pub fn refusal(status: u16, text: impl Into<String>) -> Refusal {
    Refusal { status, text: text.into() }
}

pub fn invalid(why: impl std::fmt::Display) -> Refusal {
    refusal(400, format!("this is not a valid HTTP request: {why}"))
}

/// Blames the URL or the headers, whichever has more of the bytes.
pub fn too_long(url_bytes: usize, bytes_max: usize) -> Refusal {
    let (status, culprit) = if url_bytes > bytes_max / 2 { (414, "the URL is") } else { (431, "the headers are") };
    refusal(status, format!("{culprit} too long: URL and headers must have at most {bytes_max} bytes together"))
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Length {
    Bytes(u64),
    Chunked,
}

impl Default for Length {
    fn default() -> Self {
        Length::Bytes(0)
    }
}

/// The default stands in for a head that could not be read.
#[derive(Debug, Default)]
pub struct Head {
    pub method: &'static str,
    pub url: String,
    /// Names are in lower case.
    pub headers: Vec<(String, Vec<u8>)>,
    pub length: Length,
    pub keep_alive: bool,
    pub is_websocket: bool,
    pub expects_continue: bool,
}

/// The head at the start of `data` and its size, or None if more of it must come.
pub fn parse(data: &[u8], bytes_max: usize) -> Result<Option<(Head, usize)>, Refusal> {
    parse_into(data, &mut [MaybeUninit::uninit(); USUAL_HEADERS], bytes_max)
}

/// The size of the trailers at the start of `data`, or None if more must come. Nobody reads their fields.
pub fn skip_trailers(data: &[u8]) -> Result<Option<usize>, Refusal> {
    if data.starts_with(b"\r\n") {
        return Ok(Some(2));
    }
    let end = data.windows(4).position(|four| four == b"\r\n\r\n").map(|at| at + 4);
    let data = &data[..end.unwrap_or(data.len())];
    check_line_ends(data)?;
    let mut room = vec![httparse::EMPTY_HEADER; lines(data)];
    if let Status::Complete((_, trailers)) = httparse::parse_headers(data, &mut room).map_err(invalid)?
        && joined(trailers).iter().any(|(name, _)| name == "content-length" || name == "transfer-encoding")
    {
        return Err(invalid("a trailer has Content-Length or Transfer-Encoding"));
    }
    Ok(end)
}

/// The size of the URL in a head that may be incomplete.
pub fn url_bytes(data: &[u8]) -> usize {
    data.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).nth(1).map_or(0, <[u8]>::len)
}

fn parse_into<'a>(
    data: &'a [u8],
    room: &mut [MaybeUninit<Header<'a>>],
    bytes_max: usize,
) -> Result<Option<(Head, usize)>, Refusal> {
    let mut request = httparse::Request::new(&mut []);
    let status = ParserConfig::default()
        .allow_multiple_spaces_in_request_line_delimiters(true)
        .parse_request_with_uninit_headers(&mut request, data, room);
    let method = match (request.method, request.version) {
        (Some(method), Some(_)) => known(method)?,
        _ => "",
    };
    match status {
        Ok(Status::Complete(size)) => {
            check_line_ends(&data[..size])?;
            Ok(Some((head_of(method, &request, bytes_max)?, size)))
        }
        Ok(Status::Partial) => check_line_ends(data).map(|()| None),
        Err(Error::TooManyHeaders) => parse_into(data, &mut vec![MaybeUninit::uninit(); lines(data)], bytes_max),
        Err(_) if data.starts_with(TLS_HANDSHAKE) => {
            Err(refusal(400, "this port has no TLS: connect with http:// or ws://"))
        }
        Err(_) if data.starts_with(PROXY_V1) || data.starts_with(PROXY_V2) => Err(refusal(
            400,
            "a PROXY protocol header is taken only on the browsers' port, from the addresses in http.proxy_protocol",
        )),
        Err(_) if data == &TLS_HANDSHAKE[..1] || PROXY_V2.starts_with(data) => Ok(None),
        Err(_) if request.method.is_none() => Err(invalid("Invalid method")),
        Err(_) if request.version.is_none() => parse_other_version(data, bytes_max),
        Err(error) => Err(invalid(error)),
    }
}

/// httparse knows only HTTP/1.0 and HTTP/1.1. A later minor version is served as 1.1 (RFC 9110, section 2.5).
fn parse_other_version(data: &[u8], bytes_max: usize) -> Result<Option<(Head, usize)>, Refusal> {
    let Some(end) = data.iter().position(|byte| b"\r\n".contains(byte)) else { return Ok(None) };
    let words: Vec<_> = data[..end].split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect();
    let other =
        |version: &str| refusal(505, format!("this server speaks HTTP/1.1 and HTTP/1.0, and not HTTP/{version}"));
    match words[..] {
        [_, _] => Err(other("0.9")),
        [_, _, [b'H', b'T', b'T', b'P', b'/', b'1', b'.', b'2'..=b'9']] if data[end - 1] != b' ' => {
            let mut copy = data.to_vec();
            copy[end - 1] = b'1';
            parse(&copy, bytes_max)
        }
        [_, _, [b'H', b'T', b'T', b'P', b'/', major @ (b'0' | b'2'..=b'9'), b'.', minor @ b'0'..=b'9']] => {
            Err(other(&format!("{}.{}", char::from(*major), char::from(*minor))))
        }
        _ => Err(invalid("invalid request line")),
    }
}

fn known(method: &str) -> Result<&'static str, Refusal> {
    METHODS.split(' ').find(|each| *each == method).ok_or_else(|| {
        match method.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'-') {
            true => refusal(501, format!("this server does not implement the method {method:.50}")),
            false => invalid("Invalid method"),
        }
    })
}

fn head_of(method: &'static str, request: &httparse::Request, bytes_max: usize) -> Result<Head, Refusal> {
    let (url, is_old) = (request.path.unwrap_or_default(), request.version == Some(0));
    if url.len() + request.headers.iter().map(|each| each.name.len() + each.value.len()).sum::<usize>() > bytes_max {
        return Err(too_long(url.len(), bytes_max));
    }
    if method == "CONNECT" {
        return Err(refusal(501, "this server is not a proxy: it does not implement CONNECT"));
    }
    if !url.is_ascii() || !(url.starts_with(['/', '*']) || behind_scheme(url).is_some_and(has_valid_authority)) {
        return Err(invalid("invalid URL"));
    }
    let mut headers = joined(request.headers);
    if is_old {
        headers.retain(|(name, _)| name != "expect"); // such a client would take a 100 for the final response
    }
    let length = length_of(&headers)?;
    let expected = values(&headers, "expect").last().unwrap_or_default();
    let expects_continue = expected.eq_ignore_ascii_case(b"100-continue");
    if !expects_continue && !expected.is_empty() {
        return Err(refusal(417, "the header Expect must be 100-continue, or absent"));
    }
    let has = |name, token: &[u8]| values(&headers, name).flat_map(tokens).any(|it| it.eq_ignore_ascii_case(token));
    // Any other offer of an upgrade is ignored. Java's client offers HTTP/2 with each request.
    let is_websocket = method == "GET" && has("connection", b"upgrade") && has("upgrade", b"websocket");
    let keep_alive = !is_old && !is_websocket && !has("connection", b"close");
    let length = if is_websocket { Length::Bytes(0) } else { length };
    Ok(Head { method, url: url.to_owned(), headers, length, keep_alive, is_websocket, expects_continue })
}

/// What follows `scheme://` in the absolute form of a URL (RFC 9112, section 3.2.2).
pub fn behind_scheme(url: &str) -> Option<&str> {
    let rest = url.trim_start_matches(|letter: char| letter.is_ascii_alphabetic());
    rest.strip_prefix("://").filter(|_| rest.len() < url.len())
}

/// Checks the characters before the path (RFC 3986, section 3.2). With others, a proxy may see another path than we do.
fn has_valid_authority(rest: &str) -> bool {
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._~%!$&'()*+,;=:@[]".contains(letter);
    authority.chars().all(is_allowed) && authority.matches('@').count() <= 1
}

fn joined(parsed: &[Header]) -> Vec<(String, Vec<u8>)> {
    let mut headers: Vec<(String, Vec<u8>)> = Vec::with_capacity(parsed.len());
    let mut positions = [None; LISTS.len()];
    for header in parsed {
        let name = header.name.to_ascii_lowercase();
        if let Some(list) = LISTS.iter().position(|each| *each == name) {
            let position = *positions[list].get_or_insert(headers.len());
            if let Some((_, value)) = headers.get_mut(position) {
                value.push(b',');
                value.extend(header.value);
                continue;
            }
        }
        headers.push((name, header.value.to_vec()));
    }
    headers
}

fn length_of(headers: &[(String, Vec<u8>)]) -> Result<Length, Refusal> {
    let mut lengths = values(headers, "content-length");
    match (values(headers, "transfer-encoding").next(), lengths.next(), lengths.next()) {
        (None, None, _) => Ok(Length::Bytes(0)),
        (None, Some(digits), None) => std::str::from_utf8(digits)
            .ok()
            .filter(|digits| !digits.starts_with('+'))
            .and_then(|digits| digits.parse().ok())
            .map(Length::Bytes)
            .ok_or_else(|| invalid("Content-Length must be a number")),
        (None, Some(_), Some(_)) => Err(invalid("Content-Length is repeated")),
        (Some(_), Some(_), _) => Err(invalid("it has both Content-Length and Transfer-Encoding")),
        (Some(codings), None, _) => {
            let codings: Vec<_> = tokens(codings).collect();
            match codings.iter().position(|coding| coding.eq_ignore_ascii_case(b"chunked")) {
                Some(0) if codings.len() == 1 => Ok(Length::Chunked),
                Some(at) if at + 1 == codings.len() => {
                    Err(refusal(501, "the only Transfer-Encoding that this server implements is chunked"))
                }
                _ => Err(refusal(400, "the body's length is unknown: Transfer-Encoding must end with chunked")),
            }
        }
    }
}

fn values<'a>(headers: &'a [(String, Vec<u8>)], name: &'static str) -> impl Iterator<Item = &'a [u8]> {
    headers.iter().filter(move |(each, _)| each == name).map(|(_, value)| value.as_slice())
}

fn tokens(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

fn lines(data: &[u8]) -> usize {
    1 + data.iter().filter(|byte| **byte == b'\n').count()
}

fn check_line_ends(data: &[u8]) -> Result<(), Refusal> {
    // Without an early exit, the compiler compares many bytes at once.
    let pairs = data.iter().zip(data.get(1..).unwrap_or_default());
    let is_bare = pairs.fold(false, |found, (before, byte)| found | ((*byte == b'\n') & (*before != b'\r')));
    if is_bare || data.starts_with(b"\n") {
        return Err(invalid("a line ends without CR"));
    }
    Ok(())
}
