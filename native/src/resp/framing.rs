//! Splits a byte stream into requests: arrays of bulk strings, or lines of text as telnet sends them.
//!
//! Nothing is allocated for an announced length, and the work is linear however the input is cut. A request that is too
//! large is read to its end and dropped. If the connection were closed instead, the client would send it again.

use pyo3::FromPyObject;

use super::{CRLF, number};

/// `_Limits` in wire/redis/protocol.py.
#[derive(FromPyObject)]
pub struct Limits {
    header_bytes: usize,
    inline_bytes: usize,
    message_bytes: usize,
    command_args: usize,
    command_bytes: usize,
    discarded_args: usize,
    discarded_bytes: usize,
    unauthenticated_args: Option<usize>,
    unauthenticated_bulk_bytes: Option<usize>,
    pub call_commands: usize,
    pub call_bytes: usize,
    pub run_messages: usize,
    pub run_bytes: usize,
}

pub enum Request<'a> {
    Array(&'a [u8]),
    Inline(&'a [u8]),
    TooLarge(String),
}

pub enum Stop {
    Incomplete,
    Malformed(String),
}

#[cold]
fn malformed(reason: &str) -> Stop {
    Stop::Malformed(reason.into())
}

/// The number in a `*` or `$` line if it is canonical, and what follows the line.
#[inline(always)]
fn header<'a>(data: &'a [u8], limits: &Limits, too_big: &str) -> Result<(Option<i64>, &'a [u8]), Stop> {
    match number(&data[1..]) {
        Some((value, [b'\r', b'\n', rest @ ..])) => Ok((value.try_into().ok(), rest)),
        _ => odd_header(data, limits, too_big),
    }
}

#[cold]
fn odd_header<'a>(data: &'a [u8], limits: &Limits, too_big: &str) -> Result<(Option<i64>, &'a [u8]), Stop> {
    if let Some((value @ 1.., [b'\r', b'\n', rest @ ..])) = data[1..].strip_prefix(b"-").and_then(number) {
        return Ok((0i64.checked_sub_unsigned(value), rest));
    }
    match data.windows(CRLF.len()).take(limits.header_bytes + 1).position(|pair| pair == CRLF) {
        Some(end) => Ok((None, &data[end + CRLF.len()..])),
        None if data.len() < limits.header_bytes + CRLF.len() => Err(Stop::Incomplete),
        None => Err(malformed(too_big)),
    }
}

#[inline(always)]
fn array_header<'a>(data: &'a [u8], limits: &Limits) -> Result<(usize, &'a [u8]), Stop> {
    let (count, rest) = header(data, limits, "too big mbulk count string")?;
    let count = count.map(|count| count.max(0) as usize).filter(|count| *count <= limits.discarded_args);
    let count = count.ok_or_else(|| malformed("invalid multibulk length"))?;
    if limits.unauthenticated_args.is_some_and(|most| count > most) {
        return Err(malformed("unauthenticated multibulk length"));
    }
    Ok((count, rest))
}

#[inline(always)]
fn bulk_header<'a>(data: &'a [u8], limits: &Limits) -> Result<(usize, &'a [u8]), Stop> {
    let (length, rest) = match *data.first().ok_or(Stop::Incomplete)? {
        b'$' => header(data, limits, "too big bulk count string")?,
        other => {
            let shown = if other.is_ascii_graphic() { other as char } else { ' ' };
            return Err(Stop::Malformed(format!("expected '$', got '{shown}'")));
        }
    };
    let length = length.and_then(|length| length.try_into().ok()).filter(|length| *length <= limits.discarded_bytes);
    let length = length.ok_or_else(|| malformed("invalid bulk length"))?;
    if limits.unauthenticated_bulk_bytes.is_some_and(|most| length > most) {
        return Err(malformed("unauthenticated bulk length"));
    }
    Ok((length, rest))
}

/// The progress within an incomplete request.
#[derive(Default)]
pub struct Framer {
    scanned_bytes: usize,
    args_left: usize,
    /// Why the request is being dropped, and the bytes left of its current argument.
    discarding: Option<(String, usize)>,
}

impl Framer {
    /// Takes the next request off `data`, which is not empty. An array's items are put into `args`.
    ///
    /// After `Incomplete`, the next call must begin with the bytes that were left in `data`.
    #[inline(always)]
    pub fn next<'a>(
        &mut self,
        data: &mut &'a [u8],
        args: &mut Vec<&'a [u8]>,
        limits: &Limits,
    ) -> Result<Request<'a>, Stop> {
        let request = match data[0] {
            _ if self.discarding.is_some() => self.discard(data, limits)?,
            b'*' => self.array(data, args, limits)?,
            _ => self.inline(data, limits)?,
        };
        self.scanned_bytes = 0;
        Ok(request)
    }

    #[inline(always)]
    fn array<'a>(
        &mut self,
        data: &mut &'a [u8],
        args: &mut Vec<&'a [u8]>,
        limits: &Limits,
    ) -> Result<Request<'a>, Stop> {
        let (count, mut rest) = array_header(data, limits)?;
        if self.scanned_bytes == 0 {
            (self.scanned_bytes, self.args_left) = (data.len() - rest.len(), count);
        }
        if count > limits.command_args {
            let reason = format!("command of {count} arguments, the limit is {}", limits.command_args);
            return self.refuse(reason, data, limits);
        }
        args.clear();
        while self.args_left > 0 {
            let (length, body) = bulk_header(&data[self.scanned_bytes..], limits)?;
            let end = data.len() - body.len() + length + CRLF.len();
            if end > limits.command_bytes {
                let reason = match length > limits.message_bytes {
                    true => format!("argument of {length} bytes, the limit is {}", limits.message_bytes),
                    false => format!("command of more than {} bytes, which is the limit", limits.command_bytes),
                };
                return self.refuse(reason, data, limits);
            }
            let body = body.get(..length + CRLF.len()).ok_or(Stop::Incomplete)?;
            args.push(body.strip_suffix(CRLF).ok_or_else(|| malformed("expected CRLF after a bulk string"))?);
            (self.scanned_bytes, self.args_left) = (end, self.args_left - 1);
        }
        if args.len() < count {
            // Earlier calls scanned the first arguments. Now that all are here, collect them.
            args.clear();
            for _ in 0..count {
                let (length, body) = bulk_header(rest, limits)?;
                args.push(&body[..length]);
                rest = &body[length + CRLF.len()..];
            }
        }
        let (request, rest) = data.split_at(self.scanned_bytes);
        *data = rest;
        Ok(Request::Array(request))
    }

    fn refuse<'a>(&mut self, reason: String, data: &mut &'a [u8], limits: &Limits) -> Result<Request<'a>, Stop> {
        self.discarding = Some((reason, self.scanned_bytes));
        self.discard(data, limits)
    }

    fn discard<'a>(&mut self, data: &mut &'a [u8], limits: &Limits) -> Result<Request<'a>, Stop> {
        while let Some((_, bytes_left)) = &mut self.discarding {
            let skipped = data.len().min(*bytes_left);
            (*data, *bytes_left) = (&data[skipped..], *bytes_left - skipped);
            if *bytes_left == 0 && self.args_left == 0 {
                break;
            }
            let (length, body) = bulk_header(data, limits)?;
            *bytes_left = data.len() - body.len() + length + CRLF.len();
            (self.scanned_bytes, self.args_left) = (self.scanned_bytes + *bytes_left, self.args_left - 1);
            if self.scanned_bytes > limits.discarded_bytes {
                return Err(Stop::Malformed(format!("command longer than {} bytes", limits.discarded_bytes)));
            }
        }
        Ok(Request::TooLarge(self.discarding.take().unwrap_or_default().0))
    }

    fn inline<'a>(&mut self, data: &mut &'a [u8], limits: &Limits) -> Result<Request<'a>, Stop> {
        self.scanned_bytes += data[self.scanned_bytes..].iter().take_while(|byte| **byte != b'\n').count();
        if self.scanned_bytes > limits.inline_bytes {
            return Err(malformed("too big inline request"));
        }
        let (line, [_, rest @ ..]) = data.split_at(self.scanned_bytes) else { return Err(Stop::Incomplete) };
        *data = rest;
        Ok(Request::Inline(line))
    }
}
