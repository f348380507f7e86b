//! The encoded messages that wait for slow subscribers, stored once for all of them.
//!
//! Pieces of output are appended to reference-counted blocks, and a subscriber's output queue holds `Span`s, which are
//! ranges in those blocks. Subscribers of the same channels extend their last span with each piece, so that a further
//! subscriber costs one span for each block, however small the messages are. A block is freed with its last span.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::in_transit::Stamp;

/// A block takes no further pieces beyond this cost, because a single span keeps the whole block in memory.
const BLOCK_COST_MAX: usize = 64 << 10;
/// The memory of a `bytes` object and of its place in a block, excluding its content.
const PIECE_COST: usize = 80;
/// The memory of an empty block, and of a span with the spare capacity of its queue.
const BLOCK_COST: usize = 128;
const SPAN_COST: usize = 32;
/// A subclass of `bytes` carries attributes, such as a copy of each event with its ID.
const SUBCLASS_FACTOR: usize = 4;
/// The places of so many recent pieces are remembered, which is far more than one delivery has.
const PLACES_MAX: usize = 4096;

struct Block {
    pieces: Mutex<Vec<(Py<PyBytes>, Stamp)>>,
    cost: AtomicUsize,
    total: Arc<AtomicUsize>,
}

impl Block {
    fn pieces(&self) -> MutexGuard<'_, Vec<(Py<PyBytes>, Stamp)>> {
        self.pieces.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn charge(&self, cost: usize) {
        self.cost.fetch_add(cost, Relaxed);
        self.total.fetch_add(cost, Relaxed);
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.total.fetch_sub(*self.cost.get_mut(), Relaxed);
    }
}

/// Consecutive pieces of a block that one subscriber has yet to receive. It is never empty while it is queued.
pub struct Span {
    block: Arc<Block>,
    start: u16,
    end: u16,
}

impl Span {
    fn new(block: Arc<Block>, at: u16) -> Self {
        block.total.fetch_add(SPAN_COST, Relaxed);
        Span { block, start: at, end: at + 1 }
    }

    pub fn first(&self, py: Python<'_>) -> (Py<PyBytes>, Stamp) {
        let (piece, stamp) = &self.block.pieces()[usize::from(self.start)];
        (piece.clone_ref(py), *stamp)
    }

    /// Removes the first piece. Returns false if no piece is left.
    pub fn advance(&mut self) -> bool {
        self.start += 1;
        self.start < self.end
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.block.total.fetch_sub(SPAN_COST, Relaxed);
    }
}

/// Where a piece is stored: its block, and its index in that block.
type Place = (Weak<Block>, u16);

#[derive(Default)]
pub struct Backlog {
    total: Arc<AtomicUsize>,
    /// By the address of the piece. The address cannot be reused while its block is alive.
    places: HashMap<usize, Place>,
}

impl Backlog {
    /// The memory of all blocks and spans.
    pub fn bytes(&self) -> usize {
        self.total.load(Relaxed)
    }

    /// Stores a piece for a subscriber whose queue ends with `last`. Returns a new span, unless it has extended `last`.
    pub fn add(&mut self, piece: &Bound<'_, PyBytes>, stamp: Stamp, last: Option<&mut Span>) -> Option<Span> {
        let known = self.places.get(&piece.as_ptr().addr()).and_then(|(block, at)| Some((block.upgrade()?, *at)));
        let (block, at) = known.unwrap_or_else(|| self.store(piece, stamp, last.as_deref()));
        match last {
            Some(span) if Arc::ptr_eq(&span.block, &block) && span.end == at => {
                span.end += 1;
                None
            }
            _ => Some(Span::new(block, at)),
        }
    }

    /// Appends a piece to the block that `last` ends, if possible, and otherwise to a new block.
    fn store(&mut self, piece: &Bound<'_, PyBytes>, stamp: Stamp, last: Option<&Span>) -> (Arc<Block>, u16) {
        let factor = if piece.is_exact_instance_of::<PyBytes>() { 1 } else { SUBCLASS_FACTOR };
        let cost = factor * (PIECE_COST + piece.as_bytes().len());
        let has_room = |span: &&Span| {
            usize::from(span.end) == span.block.pieces().len() && span.block.cost.load(Relaxed) + cost <= BLOCK_COST_MAX
        };
        let (block, at) = last.filter(has_room).map_or_else(|| (self.new_block(), 0), |it| (it.block.clone(), it.end));
        block.pieces().push((piece.clone().unbind(), stamp));
        block.charge(cost);
        if self.places.len() >= PLACES_MAX {
            self.places.clear();
        }
        self.places.insert(piece.as_ptr().addr(), (Arc::downgrade(&block), at));
        (block, at)
    }

    fn new_block(&self) -> Arc<Block> {
        let block = Block { pieces: Mutex::default(), cost: AtomicUsize::new(0), total: self.total.clone() };
        block.charge(BLOCK_COST);
        Arc::new(block)
    }
}
