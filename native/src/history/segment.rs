//! Writes a segment: its rows of messages, their summaries, and its sample.

use pyo3::prelude::*;

use crate::chunks::Piece;
use crate::history::medium::Put;
use crate::history::rows::{MESSAGES, Summary, after, key};
use crate::history::sample::Sample;

/// Only a single message makes a row much larger.
const ROW_BYTES: usize = 4 << 10;
const SUMMARY_BYTES: usize = 256 << 10;

/// Makes the rows of a segment from pieces, which come in the order of number and id.
pub struct SegmentWriter<'a> {
    put: Put<'a>,
    number: u64,
    row: Vec<u8>,
    open: Summary,
    open_bytes: usize,
    summaries: Vec<(u64, Summary)>,
    sample: Sample,
}

impl<'a> SegmentWriter<'a> {
    pub fn new(put: Put<'a>) -> Self {
        let (row, open, summaries, sample) = Default::default();
        Self { put, number: 0, row, open, open_bytes: 0, summaries, sample }
    }

    pub fn add(&mut self, number: u64, mut piece: Piece<'_>) -> PyResult<()> {
        if number != self.number {
            self.end_row()?;
            (self.number, self.open_bytes) = (number, 0);
            self.open = Summary { first: piece.first, ..Summary::default() };
        }
        let fitting = (piece.count as usize * ROW_BYTES / piece.size()).max(1) as u32;
        while piece.count > 0 {
            let part = piece.take(fitting.min(piece.count))?;
            part.write(&mut self.row)?;
            self.sample.add(number, &part);
            self.open.add(&part);
            if self.row.len() >= ROW_BYTES {
                self.end_row()?;
            }
        }
        Ok(())
    }

    fn end_row(&mut self) -> PyResult<()> {
        if !self.row.is_empty() {
            (self.put)(&key(MESSAGES, self.number, self.open.last), &self.row)?;
        }
        self.open_bytes += self.row.len();
        self.row.clear();
        if self.open_bytes >= SUMMARY_BYTES {
            // The next one begins right behind it, so that nobody has to search between them.
            let next = Summary { first: after(self.open.last).unwrap_or_default(), ..Summary::default() };
            self.summaries.push((self.number, std::mem::replace(&mut self.open, next)));
            self.open_bytes = 0;
        }
        Ok(())
    }

    pub fn finish(mut self) -> PyResult<()> {
        self.end_row()?;
        self.sample.write(self.put)?;
        self.summaries.iter().map(|(number, each)| each.row(*number)).try_for_each(|row| (self.put)(&row.0, &row.1))
    }
}
