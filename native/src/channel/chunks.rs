//! Reads and writes pieces and chunks. core/state/channels/chunks.py describes their bytes.

use pyo3::prelude::*;

use crate::nouns::Id;
use crate::payloads::{damaged, length_of, LENGTH_BYTES};

pub const HEADER_BYTES: usize = 25;
pub const TRAILER_BYTES: usize = 24;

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

pub struct Piece<'a> {
    pub first: Id,
    pub kind: u8,
    pub count: u32,
    pub body_bytes: u32,
    pub lengths: &'a [u8],
    pub bodies: &'a [u8],
}

impl<'a> Piece<'a> {
    /// The lengths and bodies are at the start of `data`.
    pub fn new(first: Id, kind: u8, count: u32, body_bytes: u32, data: &'a [u8]) -> PyResult<Piece<'a>> {
        let has_ids = count > 0 && first.1.checked_add(u64::from(count - 1)).is_some();
        let packed = data.get(..LENGTH_BYTES * count as usize + body_bytes as usize).filter(|_| has_ids);
        let (lengths, bodies) = packed.ok_or_else(damaged)?.split_at(LENGTH_BYTES * count as usize);
        Ok(Piece { first, kind, count, body_bytes, lengths, bodies })
    }

    pub fn at(chunk: &'a [u8], offset: usize) -> PyResult<Piece<'a>> {
        let header: [u8; HEADER_BYTES] = bytes_at(chunk, offset)?;
        let data = &chunk[offset + HEADER_BYTES..];
        Piece::new(id_at(&header, 0)?, header[16], number_at(&header, 17)?, number_at(&header, 21)?, data)
    }

    /// The piece without its oldest messages.
    pub fn skip(&self, skip: u32) -> Piece<'a> {
        let (count, body_bytes) = (self.count - skip, self.lengths(skip).sum());
        let lengths = &self.lengths[LENGTH_BYTES * skip as usize..];
        let bodies = &self.bodies[self.bodies.len() - body_bytes as usize..];
        Piece { first: self.id(skip), kind: self.kind, count, body_bytes, lengths, bodies }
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
        self.lengths.chunks_exact(LENGTH_BYTES).skip(skip as usize).map(|length| length_of(length) as u32)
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
pub struct Trailer {
    pub last: Id,
    pub count: u32,
    pub bytes: u32,
}

impl Trailer {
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

fn write_id(out: &mut impl std::io::Write, (ms, seq): Id) -> std::io::Result<()> {
    out.write_all(&ms.to_le_bytes())?;
    out.write_all(&seq.to_le_bytes())
}
