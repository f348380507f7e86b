//! The bytes that a socket has not taken yet.
//!
//! A large piece is kept by reference, because many slow subscribers may wait for the same one. Small pieces are
//! copied together, so that one write takes many.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

const LARGE_BYTES: usize = 16 << 10;

#[derive(Default)]
pub struct Backlog {
    pieces: VecDeque<Bytes>,
    tail: Vec<u8>, // small pieces, which follow `pieces`
    size: usize,
}

impl Backlog {
    pub fn size(&self) -> usize {
        self.size
    }

    pub fn push(&mut self, piece: Bytes) {
        self.size += piece.len();
        if piece.len() >= LARGE_BYTES {
            self.end_tail();
            self.pieces.push_back(piece);
        } else {
            self.tail.extend_from_slice(&piece);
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
        self.pieces.front().map(Bytes::as_ref)
    }

    /// So many bytes of `front` were written.
    pub fn advance(&mut self, count: usize) {
        self.size -= count;
        self.pieces[0].advance(count);
        if self.pieces[0].is_empty() {
            self.pieces.pop_front();
        }
    }

    fn end_tail(&mut self) {
        if !self.tail.is_empty() {
            self.pieces.push_back(std::mem::take(&mut self.tail).into_boxed_slice().into());
        }
    }
}
