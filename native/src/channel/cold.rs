//! The oldest messages of a disk channel, which are only in the archive: reading and counting them.

use std::borrow::Cow;

use imbl::OrdSet;
use itertools::{Either, Itertools};
use pyo3::prelude::*;

use crate::chunks::{Head, id_at, joined, pieces};
use crate::history::archive::Archive;
use crate::history::medium::Row;
use crate::history::rows::{MESSAGES, Summary, after, before, key, live_pieces, split_key};
use crate::history::version::{Extent, Request};
use crate::values::Id;

/// So many rows are counted one by one before summaries are asked for.
const NEAR_ROWS: usize = 32;
/// Later pages of summaries grow, so that a short trim reads little, and a long one takes few fetches.
const FIRST_SUMMARIES: usize = 16;

#[derive(Clone)]
pub struct Cold {
    pub archive: Archive,
    /// Its ids hold only while `count` is above 0. `first` is that of a live message.
    pub extent: Extent,
    pub count: u64,
    pub bytes: u64,
    /// Deleted since the last flush began.
    pub holes: OrdSet<Id>,
    /// Deleted before that, and perhaps not in the archive yet.
    pub sealed_holes: OrdSet<Id>,
}

/// How far a prefix of a channel goes.
#[derive(Clone, Copy)]
pub enum Goal {
    Count(u64),
    /// Until so many or more.
    Bytes(u64),
    Below(Id),
}

#[derive(Default)]
pub struct Prefix {
    pub count: u64,
    pub bytes: u64,
    /// If the cold messages end before the goal, this may be a deleted one.
    pub last: Id,
    /// The cold message that follows it.
    pub next: Option<Id>,
}

impl Goal {
    /// Does the prefix have this message, if so many messages and bytes come before it?
    fn includes(self, id: Id, count: u64, bytes: u64) -> bool {
        match self {
            Goal::Count(most) => count < most,
            Goal::Bytes(most) => bytes < most,
            Goal::Below(end) => id < end,
        }
    }
}

impl Cold {
    pub fn new(archive: Archive) -> Cold {
        let (extent, holes, sealed_holes) = Default::default();
        Cold { archive, extent, count: 0, bytes: 0, holes, sealed_holes }
    }

    fn holes_in(&self, first: Id, last: Id) -> impl Iterator<Item = Id> + '_ {
        self.holes.range(first..=last).merge(self.sealed_holes.range(first..=last)).copied()
    }

    /// Visits rows, each with the ids that count in it, while `visit` returns true. False if it has not.
    pub fn rows(
        &self,
        (first, last): (Id, Id),
        reverse: bool,
        mut visit: impl FnMut(&[u8], (Id, Id)) -> PyResult<bool>,
    ) -> PyResult<bool> {
        let mut rest = Some((first.max(self.extent.first), last.min(self.extent.last)));
        while let Some((first, last)) = rest.filter(|(first, last)| first <= last) {
            // A page reads ahead, beyond what is asked for.
            let extent = if reverse { Extent { last, ..self.extent } } else { Extent { first, ..self.extent } };
            let page = self.archive.read(Request::Messages { extent, reverse })?;
            let ids = (first.max(page.first), last.min(page.last));
            let [start, stop] = [ids.0, ids.1]
                .map(|id| key(MESSAGES, extent.number, id))
                .map(|bound| page.rows.partition_point(|(key, _)| **key < bound[..]));
            let rows = page.rows[start..page.rows.len().min(stop + 1)].iter();
            for (key, value) in if reverse { Either::Left(rows.rev()) } else { Either::Right(rows) } {
                let mut holes = self.holes_in(id_at(value, 0)?, split_key(key)?.1).peekable();
                let row = match holes.peek() {
                    None => Cow::from(&**value),
                    Some(_) => joined(&live_pieces(value, ids.0, holes)?, false)?.into(),
                };
                if !visit(&row, ids)? {
                    return Ok(false);
                }
            }
            rest = if reverse { Some(first).zip(before(ids.0)) } else { after(ids.1).zip(Some(last)) };
        }
        Ok(true)
    }

    pub fn count_below(&self, id: Id) -> PyResult<u64> {
        match id {
            id if id <= self.extent.first => Ok(0),
            id if id > self.extent.last => Ok(self.count),
            id => Ok(self.prefix(Goal::Below(id))?.count),
        }
    }

    pub fn prefix(&self, goal: Goal) -> PyResult<Prefix> {
        let mut prefix = Prefix::default();
        if self.extend(&mut prefix, goal, self.extent.last, NEAR_ROWS)? || prefix.next.is_some() {
            return Ok(prefix);
        }
        let (mut next, mut most) = (Some(self.extent.first), FIRST_SUMMARIES);
        while let Some(first) = next.filter(|first| *first <= self.extent.last) {
            let page = self.archive.read(Request::Summaries(Extent { first, ..self.extent }, most))?;
            if !self.skip(&mut prefix, goal, &page.rows)? {
                break;
            }
            (next, most) = (after(page.last), 4 * most);
        }
        self.extend(&mut prefix, goal, self.extent.last, usize::MAX)?;
        Ok(prefix)
    }

    /// Adds whole summaries to the prefix, and the messages between them. False if the goal is near.
    fn skip(&self, prefix: &mut Prefix, goal: Goal, summaries: &[Row]) -> PyResult<bool> {
        for row in summaries {
            let Summary { first, last, count, bytes } = Summary::of(row)?;
            let is_ahead = first > prefix.last.max(self.extent.first);
            if !is_ahead || self.holes_in(first, last).next().is_some() {
                continue;
            }
            self.extend(prefix, goal, before(first).unwrap_or_default(), usize::MAX)?;
            if prefix.next.is_some() || !goal.includes(last, prefix.count + count, prefix.bytes + bytes) {
                return Ok(false);
            }
            *prefix = Prefix { count: prefix.count + count, bytes: prefix.bytes + bytes, last, next: None };
        }
        Ok(true)
    }

    /// Adds messages up to `last` to the prefix. False if the goal or `rows_max` was reached before that.
    fn extend(&self, prefix: &mut Prefix, goal: Goal, last: Id, mut rows_max: usize) -> PyResult<bool> {
        let Some(first) = after(prefix.last) else { return Ok(true) };
        self.rows((first, last), false, |row, (first, last)| {
            for (piece, _) in pieces(row, Head::default())? {
                let start = piece.below(first);
                for (at, length) in (start..piece.until(last)).zip(piece.lengths(start)) {
                    if !goal.includes(piece.id(at), prefix.count, prefix.bytes) {
                        prefix.next = Some(piece.id(at));
                        return Ok(false);
                    }
                    prefix.count += 1;
                    prefix.bytes += u64::from(length);
                    prefix.last = piece.id(at);
                }
            }
            rows_max -= 1;
            Ok(rows_max > 0)
        })
    }
}

/// What a disk channel has beyond a memory channel: its cold messages, and how far flushes have come.
#[derive(Clone)]
pub struct Disk {
    pub cold: Cold,
    /// The last id that the archive is known to have.
    pub flushed: Id,
    /// The last id that was given to a flush, and that flush.
    pub sealed: Id,
    pub sealed_in: u64,
    /// Replicated: see `ChannelStore::wipes`.
    pub wipes: u64,
}

impl Disk {
    pub fn new(archive: Archive, wipes: u64) -> Disk {
        Disk { cold: Cold::new(archive), flushed: (0, 0), sealed: (0, 0), sealed_in: 0, wipes }
    }

    /// Notices that its flush has ended. After a failure, the next flush has the same number, and seals it again.
    pub fn settle(&mut self) -> u64 {
        let flushes = self.cold.archive.version().flushes;
        if self.sealed_in <= flushes {
            self.flushed = self.sealed;
            self.cold.extent.edition += u64::from(!std::mem::take(&mut self.cold.sealed_holes).is_empty());
        }
        flushes
    }

    /// Forgets all that was flushed. Returns the number that is dead now.
    pub fn release(&mut self) -> Option<u64> {
        let number = self.cold.extent.number;
        *self = Disk::new(self.cold.archive.clone(), self.wipes);
        (number > 0).then_some(number)
    }
}
