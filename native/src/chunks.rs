//! How the messages of a channel lie in memory: runs as packed pieces, and pieces in chunks. All is little endian.
//!
//! ```text
//! piece := u64 ms, u64 seq, u8 kind, u32 count, u32 body_bytes, u32 lengths[count], bodies
//! chunk := piece | piece+ trailer            trailer := u64 last_ms, u64 last_seq, u32 count, u32 bytes
//! ```
//!
//! The messages of a piece have one kind and consecutive ids. A chunk is an immutable `bytes`: the cyclic collector
//! ignores it, and a snapshot shares it. An object for each message would take 200 bytes more.

use pyo3::prelude::*;

use crate::payloads::{LENGTH_BYTES, damaged, length_of};
use crate::values::Id;

pub const HEADER_BYTES: usize = 25;
pub const TRAILER_BYTES: usize = 24;

/// How much of a chunk is dropped: the pieces before `offset` and `skip` messages, in all `count` with `bytes`.
#[pyclass(frozen, get_all, from_py_object, module = "riverbus._native")]
#[derive(Clone, Copy, Default)]
pub struct Head {
    pub offset: u32,
    pub skip: u32,
    pub count: u32,
    pub bytes: u32,
}

#[pymethods]
impl Head {
    #[new]
    pub fn new(offset: u32, skip: u32, count: u32, bytes: u32) -> Head {
        Head { offset, skip, count, bytes }
    }
}

fn bytes_at<const N: usize>(chunk: &[u8], offset: usize) -> PyResult<[u8; N]> {
    chunk.get(offset..).and_then(<[u8]>::first_chunk).copied().ok_or_else(damaged)
}

fn number_at(chunk: &[u8], offset: usize) -> PyResult<u32> {
    bytes_at(chunk, offset).map(u32::from_le_bytes)
}

pub fn id_at(chunk: &[u8], offset: usize) -> PyResult<Id> {
    Ok((u64::from_le_bytes(bytes_at(chunk, offset)?), u64::from_le_bytes(bytes_at(chunk, offset + 8)?)))
}

/// No piece of a chunk or a tail begins from here on: each is larger than a trailer.
pub fn end_of_pieces(chunk: &[u8]) -> usize {
    chunk.len().saturating_sub(TRAILER_BYTES)
}

/// The pieces from `head` on, each with the number of its messages that are dropped.
pub fn pieces(chunk: &[u8], head: Head) -> PyResult<Vec<(Piece<'_>, u32)>> {
    let (mut found, mut offset, mut skip) = (Vec::with_capacity(12), head.offset as usize, head.skip);
    while offset < end_of_pieces(chunk) {
        let piece = Piece::at(chunk, offset)?;
        found.push((Piece { origin: (offset, 0), ..piece }, skip));
        (offset, skip) = (offset + piece.size(), 0);
    }
    Ok(found)
}

#[derive(Clone, Copy)]
pub struct Piece<'a> {
    pub first: Id,
    pub kind: u8,
    pub count: u32,
    pub body_bytes: u32,
    pub lengths: &'a [u8],
    pub bodies: &'a [u8],
    /// Its offset in its chunk, and how many messages were split off since.
    pub origin: (usize, u32),
}

impl<'a> Piece<'a> {
    /// The lengths and bodies are at the start of `data`.
    pub fn new(first: Id, kind: u8, count: u32, body_bytes: u32, data: &'a [u8]) -> PyResult<Piece<'a>> {
        let has_ids = count > 0 && first.1.checked_add(u64::from(count - 1)).is_some();
        let packed = data.get(..LENGTH_BYTES * count as usize + body_bytes as usize).filter(|_| has_ids);
        let (lengths, bodies) = packed.ok_or_else(damaged)?.split_at(LENGTH_BYTES * count as usize);
        Ok(Piece { first, kind, count, body_bytes, lengths, bodies, origin: (0, 0) })
    }

    pub fn at(chunk: &'a [u8], offset: usize) -> PyResult<Piece<'a>> {
        let header: [u8; HEADER_BYTES] = bytes_at(chunk, offset)?;
        let data = &chunk[offset + HEADER_BYTES..];
        Piece::new(id_at(&header, 0)?, header[16], number_at(&header, 17)?, number_at(&header, 21)?, data)
    }

    /// Splits off its first messages.
    pub fn take(&mut self, count: u32) -> PyResult<Piece<'a>> {
        let body_bytes = if count == self.count { self.body_bytes } else { self.lengths(0).take(count as usize).sum() };
        let mut taken = Piece { count, body_bytes, ..*self };
        (taken.lengths, self.lengths) = self.lengths.split_at(LENGTH_BYTES * count as usize);
        (taken.bodies, self.bodies) = self.bodies.split_at_checked(body_bytes as usize).ok_or_else(damaged)?;
        self.first.1 = self.first.1.wrapping_add(count.into());
        (self.count, self.body_bytes) = (self.count - count, self.body_bytes - body_bytes);
        self.origin.1 += count;
        Ok(taken)
    }

    pub fn slice(mut self, start: u32, stop: u32) -> PyResult<Piece<'a>> {
        self.take(start)?;
        self.take(stop - start)
    }

    /// How many of its messages are below the id.
    pub fn below(&self, id: Id) -> u32 {
        match id.max(self.first) {
            id if id > self.last() => self.count,
            (_, seq) => (seq - self.first.1) as u32,
        }
    }

    pub fn until(&self, id: Id) -> u32 {
        self.below(id) + u32::from((self.first..=self.last()).contains(&id))
    }

    pub fn payloads(&self) -> impl Iterator<Item = &'a [u8]> {
        self.lengths(0).scan(self.bodies, |rest, length| {
            let body;
            (body, *rest) = rest.split_at_checked(length as usize)?;
            Some(body)
        })
    }

    pub fn size(&self) -> usize {
        HEADER_BYTES + self.lengths.len() + self.bodies.len()
    }

    pub fn id(&self, at: u32) -> Id {
        (self.first.0, self.first.1 + u64::from(at))
    }

    pub fn last(&self) -> Id {
        self.id(self.count - 1)
    }

    pub fn lengths(&self, skip: u32) -> impl Iterator<Item = u32> + use<'a> {
        self.lengths.as_chunks::<LENGTH_BYTES>().0.iter().skip(skip as usize).map(|length| length_of(length) as u32)
    }

    pub fn write(&self, out: &mut impl std::io::Write) -> std::io::Result<()> {
        write_id(out, self.first)?;
        out.write_all(&[self.kind])?;
        out.write_all(&self.count.to_le_bytes())?;
        out.write_all(&self.body_bytes.to_le_bytes())?;
        out.write_all(self.lengths)?;
        out.write_all(self.bodies)
    }
}

/// The sums of a whole chunk.
#[derive(PartialEq)]
pub struct Trailer {
    pub last: Id,
    pub count: u32,
    pub bytes: u32,
}

impl Trailer {
    pub fn over(pieces: &[Piece<'_>]) -> Trailer {
        let (count, bytes) = pieces.iter().fold((0, 0), |sum, each| (sum.0 + each.count, sum.1 + each.body_bytes));
        Trailer { last: pieces.last().map_or((0, 0), Piece::last), count, bytes }
    }

    pub fn of(chunk: &[u8]) -> PyResult<Trailer> {
        let (piece, at) = (Piece::at(chunk, 0)?, end_of_pieces(chunk));
        if piece.size() == chunk.len() {
            return Ok(Trailer { last: piece.last(), count: piece.count, bytes: piece.body_bytes });
        }
        Ok(Trailer { last: id_at(chunk, at)?, count: number_at(chunk, at + 16)?, bytes: number_at(chunk, at + 20)? })
    }

    pub fn write(&self, out: &mut impl std::io::Write) -> std::io::Result<()> {
        write_id(out, self.last)?;
        out.write_all(&self.count.to_le_bytes())?;
        out.write_all(&self.bytes.to_le_bytes())
    }
}

pub fn joined(pieces: &[Piece<'_>], has_trailer: bool) -> std::io::Result<Vec<u8>> {
    let mut out = Vec::new();
    pieces.iter().try_for_each(|piece| piece.write(&mut out))?;
    if has_trailer {
        Trailer::over(pieces).write(&mut out)?;
    }
    Ok(out)
}

fn write_id(out: &mut impl std::io::Write, (ms, seq): Id) -> std::io::Result<()> {
    out.write_all(&ms.to_le_bytes())?;
    out.write_all(&seq.to_le_bytes())
}
