//! The bytes that a socket has not taken yet.
//!
//! A large piece is kept by reference, because many slow subscribers may wait for the same one (shared.rs). Small
//! pieces are copied together, so that one write takes many.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

use super::shared::{HeldOutput, SharedOutput};

const LARGE_BYTES: usize = 16 << 10;

struct Piece {
    unsent: Bytes,
    held: Option<HeldOutput>,
}

#[derive(Default)]
pub struct Backlog {
    pieces: VecDeque<Piece>,
    tail: Vec<u8>, // small pieces, which follow `pieces`
    size: usize,
}

impl Backlog {
    pub fn size(&self) -> usize {
        self.size
    }

    /// The part of `size` whose memory is counted by `SharedOutput`.
    pub fn shared_size(&self) -> usize {
        let is_shared = |piece: &&Piece| piece.held.as_ref().is_some_and(HeldOutput::is_shared);
        self.pieces.iter().filter(is_shared).map(|piece| piece.unsent.len()).sum()
    }

    /// Appends the data from `start` on. The whole data is passed, because other sockets have sent other amounts of it.
    pub fn push(&mut self, data: Bytes, start: usize, shared: Option<&SharedOutput>) {
        self.size += data.len() - start;
        if data.len() - start >= LARGE_BYTES {
            self.end_tail();
            let held = shared.map(|shared| shared.store(data.clone()));
            let unsent = held.as_ref().map_or(&data, HeldOutput::data).slice(start..);
            self.pieces.push_back(Piece { unsent, held });
        } else {
            self.tail.extend_from_slice(&data[start..]);
            if self.tail.len() >= LARGE_BYTES {
                self.end_tail();
            }
        }
    }

    /// The bytes to write next.
    pub fn front(&mut self) -> Option<&[u8]> {
        if self.pieces.is_empty() {
            self.end_tail();
        }
        self.pieces.front().map(|piece| piece.unsent.as_ref())
    }

    /// So many bytes of `front` were written.
    pub fn advance(&mut self, count: usize) {
        self.size -= count;
        self.pieces[0].unsent.advance(count);
        if self.pieces[0].unsent.is_empty() {
            self.pieces.pop_front();
        }
    }

    fn end_tail(&mut self) {
        if !self.tail.is_empty() {
            let unsent = std::mem::take(&mut self.tail).into_boxed_slice().into();
            self.pieces.push_back(Piece { unsent, held: None });
        }
    }
}
