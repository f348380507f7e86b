//! The header that a balancer sends before its client's bytes (HAProxy's PROXY protocol, sections 2.1 and 2.2).
//!
//! ppp has the grammar of both versions. This file finds the header's end however the input is cut, and does no I/O.
//! Only the source address is used: the destination and the TLVs are skipped.

use std::net::SocketAddr;

use ppp::{v1, v2};

const V1_SIGNATURE: &[u8] = b"PROXY ";
const V1_BYTES_MAX: usize = 107;
const V2_FIXED_BYTES: usize = 16;
const V2_LOCAL: u8 = 0x20;

#[derive(Debug, PartialEq)]
pub enum Fault {
    Missing,
    Invalid(String),
}

#[derive(Debug, PartialEq)]
pub struct Header {
    /// None in a health check, and for a client without an IP address.
    pub source: Option<SocketAddr>,
    size: usize,
}

pub struct HeaderReader {
    held: Vec<u8>,
    bytes_max: usize,
}

pub fn has_signature(data: &[u8]) -> bool {
    data.starts_with(V1_SIGNATURE) || data.starts_with(v2::PROTOCOL_PREFIX)
}

impl HeaderReader {
    pub fn new(bytes_max: usize) -> Self {
        HeaderReader { held: Vec::new(), bytes_max: bytes_max.max(V1_BYTES_MAX) }
    }

    /// Takes the header's bytes off `data`. None if more must come. A fault leaves `data` as it is.
    pub fn read(&mut self, data: &mut &[u8]) -> Result<Option<Header>, Fault> {
        let before = self.held.len();
        self.held.extend_from_slice(&data[..data.len().min(self.bytes_max - before)]);
        let header = match &self.held[..] {
            held if held.starts_with(V1_SIGNATURE) => text(held)?,
            held if held.starts_with(v2::PROTOCOL_PREFIX) => binary(&mut self.held, self.bytes_max)?,
            held if V1_SIGNATURE.starts_with(held) || v2::PROTOCOL_PREFIX.starts_with(held) => None,
            _ => return Err(Fault::Missing),
        };
        *data = &data[header.as_ref().map_or(data.len(), |header| header.size - before)..];
        Ok(header)
    }
}

/// ppp takes some beginnings of a line for errors, so it gets only whole lines.
fn text(data: &[u8]) -> Result<Option<Header>, Fault> {
    let Some(end) = data.iter().take(V1_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return if data.len() < V1_BYTES_MAX { Ok(None) } else { Err(too_long(V1_BYTES_MAX)) };
    };
    let line = &data[..=end];
    if line.iter().position(|byte| *byte == b'\r') != Some(end - 1) {
        return Err(Fault::Invalid("its line must end with CR and LF".into()));
    }
    if line.starts_with(b"PROXY UNKNOWN ") {
        return Ok(Some(Header { source: None, size: line.len() })); // anything may follow, and ppp counts the words
    }
    let source = match v1::Header::try_from(line).map_err(invalid)?.addresses {
        v1::Addresses::Tcp4(pair) => Some((pair.source_address, pair.source_port).into()),
        v1::Addresses::Tcp6(pair) => Some((pair.source_address, pair.source_port).into()),
        v1::Addresses::Unknown => None,
    };
    Ok(Some(Header { source, size: line.len() }))
}

fn binary(data: &mut [u8], bytes_max: usize) -> Result<Option<Header>, Fault> {
    if let [V2_LOCAL, family, ..] = &mut data[v2::PROTOCOL_PREFIX.len()..] {
        *family = 0; // a receiver must ignore it, and ppp would ask for its addresses
    }
    let header = match v2::Header::try_from(&*data) {
        Ok(header) => header,
        Err(v2::ParseError::Partial(_, size)) if V2_FIXED_BYTES + size > bytes_max => return Err(too_long(bytes_max)),
        Err(v2::ParseError::Incomplete(_) | v2::ParseError::Partial(..)) => return Ok(None),
        Err(error) => return Err(invalid(error)),
    };
    let source = match (header.protocol, header.addresses) {
        (v2::Protocol::Stream, v2::Addresses::IPv4(pair)) => Some((pair.source_address, pair.source_port).into()),
        (v2::Protocol::Stream, v2::Addresses::IPv6(pair)) => Some((pair.source_address, pair.source_port).into()),
        _ => None,
    };
    Ok(Some(Header { source, size: header.len() }))
}

fn too_long(bytes_max: usize) -> Fault {
    Fault::Invalid(format!("it has more than {bytes_max} bytes"))
}

/// The words go into one line of a reply, and one of ppp's errors has a line break.
fn invalid(error: impl std::fmt::Display) -> Fault {
    Fault::Invalid(error.to_string().trim_end_matches('.').replace("\r\n", "\\r\\n"))
}
