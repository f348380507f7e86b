//! A small table in one allocation. Each element is: u8 name length, u8 value length, name, value.

use std::iter;
use std::ops::Range;

use super::Pair;

pub const HEADER_BYTES: usize = 2;
pub const STRING_BYTES_MAX: usize = 64;

#[derive(Clone, Default)]
pub struct Packed {
    bytes: Vec<u8>,
    length: usize,
}

impl Packed {
    pub fn len(&self) -> usize {
        self.length
    }

    /// Each element, with the bytes that it occupies.
    fn spans(&self) -> impl Iterator<Item = (Range<usize>, Pair<'_>)> {
        let mut at = 0;
        iter::from_fn(move || {
            let (&[name, value], rest) = self.bytes[at..].split_first_chunk()?;
            let (start, size) = (at, usize::from(name) + usize::from(value));
            at += HEADER_BYTES + size;
            Some((start..at, rest[..size].split_at(name.into())))
        })
    }

    pub fn iter(&self) -> impl Iterator<Item = Pair<'_>> {
        self.spans().map(|(_, pair)| pair)
    }

    /// The span and the value of a name. Names often share a prefix, so the last byte saves most calls of memcmp.
    pub fn find(&self, name: &[u8]) -> Option<(Range<usize>, &[u8])> {
        let found = self.spans().find(|(_, (each, _))| each.last() == name.last() && *each == name);
        found.map(|(span, (_, value))| (span, value))
    }

    pub fn push(&mut self, pair: Pair) {
        self.write(self.bytes.len()..self.bytes.len(), pair);
    }

    /// Inserts before the first element that `is_later`.
    pub fn insert(&mut self, pair: Pair, is_later: impl Fn(Pair) -> bool) {
        let at = self.spans().find(|(_, each)| is_later(*each)).map_or(self.bytes.len(), |(span, _)| span.start);
        self.write(at..at, pair);
    }

    /// Replaces the element in `span`. An empty span inserts.
    pub fn write(&mut self, span: Range<usize>, (name, value): Pair) {
        let element = [&[name.len() as u8, value.len() as u8], name, value].concat();
        self.length += usize::from(span.is_empty());
        self.bytes.reserve_exact(element.len().saturating_sub(span.len()));
        self.bytes.splice(span, element);
        self.bytes.shrink_to_fit();
    }

    pub fn remove(&mut self, span: Range<usize>) {
        self.length -= 1;
        self.bytes.drain(span);
        self.bytes.shrink_to_fit();
    }
}
