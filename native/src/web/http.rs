//! Cuts a connection's input into requests and their bodies (RFC 9112, sections 6, 7 and 9.3).
//!
//! Nothing is read behind a refusal, a request for a WebSocket, or a request that closes the connection.

use httparse::Status;

use super::head::{self, Head, Length, Refusal, invalid, refusal, too_long};

#[derive(Clone, Copy)]
pub struct Limits {
    /// Of a URL with the names and values of its headers.
    pub head_bytes: usize,
    pub chunks: usize,
    /// A whole head may have so much for its separators. A longer one is parsed only when it may be whole.
    pub piece_bytes: usize,
}

/// What one call has read of one request.
#[derive(Debug, Default)]
pub struct Part {
    /// None if an earlier call had it.
    pub head: Option<Head>,
    pub body: Vec<u8>,
    pub is_complete: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Next {
    Head,
    /// So many more bytes of a body, or of a chunk.
    Body(u64),
    Chunk(u64),
    ChunkEnd,
    ChunkSize,
    Trailers,
    Nothing,
}

pub struct Framer {
    limits: Limits,
    next: Next,
    keep_alive: bool,
    chunks: usize,
    /// Of the empty lines before the next request.
    blank_bytes: usize,
    /// So much of an incomplete head, chunk size or block of trailers is known not to hold its end.
    searched: usize,
}

impl Framer {
    pub fn new(limits: Limits) -> Self {
        Framer { limits, next: Next::Head, keep_alive: true, chunks: 0, blank_bytes: 0, searched: 0 }
    }

    pub fn is_in_body(&self) -> bool {
        !matches!(self.next, Next::Head | Next::Nothing)
    }

    pub fn stop(&mut self) {
        self.next = Next::Nothing;
    }

    /// Consumes `data` up to the end of one request, and adds what it holds to `part`. That stands after a refusal.
    pub fn read(&mut self, data: &mut &[u8], part: &mut Part) -> Result<(), Refusal> {
        while !data.is_empty() && !part.is_complete {
            match self.step(data, part)? {
                0 => break,
                consumed => (*data, self.searched) = (&data[consumed..], 0),
            }
        }
        Ok(())
    }

    /// Returns how much it has consumed: nothing if more must come.
    fn step(&mut self, data: &[u8], part: &mut Part) -> Result<usize, Refusal> {
        match self.next {
            Next::Head => self.head(data, part),
            Next::Body(left) | Next::Chunk(left) => {
                let size = left.min(data.len() as u64);
                part.body.extend(&data[..size as usize]);
                match (self.next, left - size) {
                    (Next::Body(_), 0) => self.complete(part),
                    (Next::Body(_), left) => self.next = Next::Body(left),
                    (_, 0) => self.next = Next::ChunkEnd,
                    (_, left) => self.next = Next::Chunk(left),
                }
                Ok(size as usize)
            }
            Next::ChunkEnd => match data {
                [b'\r'] => Ok(0),
                [b'\r', b'\n', ..] => {
                    self.next = Next::ChunkSize;
                    Ok(2)
                }
                _ => Err(invalid("a chunk is longer than its size")),
            },
            Next::ChunkSize => self.chunk_size(data),
            Next::Trailers => self.trailers(data, part),
            Next::Nothing => Ok(data.len()),
        }
    }

    fn head(&mut self, data: &[u8], part: &mut Part) -> Result<usize, Refusal> {
        let blank = data.iter().take_while(|byte| b"\r\n".contains(byte)).count();
        if blank > 0 {
            self.blank_bytes += blank;
            return if self.blank_bytes > self.limits.head_bytes { Err(self.too_long(0)) } else { Ok(blank) };
        }
        let Some(block) = self.block(data) else { return Ok(0) };
        let Some((head, size)) = head::parse(block, self.limits.head_bytes)? else {
            return self.wait(block, || head::url_bytes(block));
        };
        let length = head.length;
        (self.keep_alive, self.chunks, self.blank_bytes) = (head.keep_alive, 0, 0);
        part.head = Some(head);
        match length {
            Length::Bytes(0) => self.complete(part),
            Length::Bytes(size) => self.next = Next::Body(size),
            Length::Chunked => self.next = Next::ChunkSize,
        }
        Ok(size)
    }

    fn chunk_size(&mut self, data: &[u8]) -> Result<usize, Refusal> {
        let data = &data[..data.len().min(self.block_bytes())];
        let Some(at) = data[self.searched..].iter().position(|byte| *byte == b'\n') else {
            return self.wait(data, || 0);
        };
        let line = &data[..=self.searched + at];
        // httparse would take an empty size, spaces behind it, and anything in an extension.
        let digits = line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
        let is_strict = match &line[digits..] {
            b"\r\n" => true,
            [b';', extension @ .., b'\r', b'\n'] => is_extension(extension),
            _ => false,
        };
        let size = match httparse::parse_chunk_size(line) {
            Ok(Status::Complete((_, size))) if digits > 0 && is_strict => size,
            _ => return Err(invalid("invalid chunk size")),
        };
        self.chunks += 1;
        if self.chunks > self.limits.chunks {
            return Err(refusal(400, format!("a body must have at most {} chunks, got more", self.limits.chunks)));
        }
        self.next = if size == 0 { Next::Trailers } else { Next::Chunk(size) };
        Ok(line.len())
    }

    fn trailers(&mut self, data: &[u8], part: &mut Part) -> Result<usize, Refusal> {
        let Some(block) = self.block(data) else { return Ok(0) };
        let Some(size) = head::skip_trailers(block)? else { return self.wait(block, || 0) };
        self.complete(part);
        Ok(size)
    }

    fn complete(&mut self, part: &mut Part) {
        part.is_complete = true;
        self.next = if self.keep_alive { Next::Head } else { Next::Nothing };
    }

    fn block_bytes(&self) -> usize {
        self.limits.head_bytes + self.limits.piece_bytes
    }

    /// As much as a head or trailers may have, if it is worth parsing.
    ///
    /// httparse starts over with each call. So a long block that trickles in is parsed only when it may be whole.
    fn block<'a>(&mut self, data: &'a [u8]) -> Option<&'a [u8]> {
        if data.len() > self.limits.head_bytes {
            return Some(&data[..data.len().min(self.block_bytes())]);
        }
        if self.searched > self.limits.piece_bytes {
            let fresh = &data[self.searched - 2..];
            if !fresh.windows(3).any(|three| matches!(three, [b'\n', b'\r', b'\n'] | [_, b'\n', b'\n'])) {
                self.searched = data.len();
                return None;
            }
        }
        Some(data)
    }

    fn wait(&mut self, incomplete: &[u8], url_bytes: impl FnOnce() -> usize) -> Result<usize, Refusal> {
        if incomplete.len() > self.limits.head_bytes {
            return Err(self.too_long(url_bytes()));
        }
        self.searched = incomplete.len();
        Ok(0)
    }

    fn too_long(&self, url_bytes: usize) -> Refusal {
        too_long(url_bytes, self.limits.head_bytes)
    }
}

/// Tokens and quoted strings. Behind a quote that stays open, a proxy might read on past the end of the line.
fn is_extension(text: &[u8]) -> bool {
    let (mut is_quoted, mut is_escaped) = (false, false);
    for byte in text {
        match byte {
            _ if byte.is_ascii_control() && *byte != b'\t' => return false,
            _ if is_escaped => is_escaped = false,
            b'"' => is_quoted = !is_quoted,
            b'\\' if is_quoted => is_escaped = true,
            _ if is_quoted || byte.is_ascii_alphanumeric() || b";=!#$%&'*+-.^_`|~".contains(byte) => {}
            _ => return false,
        }
    }
    !is_quoted
}
