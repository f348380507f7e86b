//! The trees of an archive at one moment, and the reads that wait for them.

use itertools::Itertools;
use lsm_tree::Slice;
use pyo3::prelude::*;

use crate::chunks::{id_at, joined};
use crate::history::job::Progress;
use crate::history::medium::Row;
use crate::history::rows::{self, HOLE, MESSAGES, SUMMARY, Summary, key, live_pieces, split_key};
use crate::history::volume::Tree;
use crate::values::{ID_MAX, Id};

const PAGE_BYTES: usize = 64 << 10;

/// The oldest tree comes first.
#[derive(Clone, Default)]
pub struct Version {
    pub flushes: u64,
    pub layers: Vec<Tree>,
    pub segments: Vec<Tree>,
}

/// Where the flushed messages of a channel are.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Extent {
    pub number: u64,
    /// How many flushes have added holes.
    pub edition: u64,
    /// The first and the last flush that have added messages.
    pub flushes: (u64, u64),
    pub first: Id,
    pub last: Id,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Request {
    Key(Vec<u8>),
    /// Of the catalog, with the most rows.
    Range(Vec<u8>, Vec<u8>, usize),
    /// From the start of the extent, with the most rows. They count no message that has a hole.
    Summaries(Extent, usize),
    /// From the start of the extent, or from its end.
    Messages {
        extent: Extent,
        reverse: bool,
    },
}

/// The answer to a request. It has all messages or summaries from `first` to `last`, and perhaps others.
#[derive(Default)]
pub struct Page {
    pub rows: Vec<Row>,
    pub first: Id,
    pub last: Id,
}

/// Of equal keys, the newest tree's row is taken. Errors come first.
pub fn merged(trees: &[Tree], first: &[u8], last: &[u8]) -> impl Iterator<Item = PyResult<Row>> + Send + use<> {
    fn key_of(row: &PyResult<Row>) -> Option<&[u8]> {
        row.as_ref().ok().map(|(key, _)| &**key)
    }
    let aged = trees.iter().rev().zip(0..).map(|(tree, age)| tree.map().range(first, last).zip(std::iter::repeat(age)));
    let all = aged.kmerge_by(|(a, a_age): &(_, usize), (b, b_age)| (key_of(a), a_age) < (key_of(b), b_age));
    all.map(|(row, _)| row).dedup_by(|a, b| a.is_ok() && key_of(a) == key_of(b))
}

impl Version {
    pub fn get(&self, key: &[u8]) -> PyResult<Option<Slice>> {
        let found = self.layers.iter().rev().find_map(|layer| layer.map().get(key).transpose());
        Ok(found.transpose()?.filter(|value| !value.is_empty()))
    }

    pub fn range(&self, first: &[u8], last: &[u8]) -> impl Iterator<Item = PyResult<Row>> + Send + use<> {
        merged(&self.layers, first, last).filter_ok(|(_, value)| !value.is_empty())
    }

    pub fn has_any(&self, kind: u8) -> PyResult<bool> {
        Ok(merged(&self.layers, &[kind], &[kind + 1]).next().transpose()?.is_some())
    }

    /// None if all messages of the number are dead.
    pub fn first_live(&self, number: u64) -> PyResult<Option<Id>> {
        self.get(&rows::first_key(number))?.map(|value| rows::unpack(&value).map(Id::from)).transpose()
    }

    pub fn holes(&self, number: u64, first: Id, last: Id) -> PyResult<Vec<Id>> {
        self.range(&key(HOLE, number, first), &key(HOLE, number, last)).map(|row| Ok(split_key(&row?.0)?.1)).collect()
    }

    pub fn answer(&self, request: &Request, progress: &Progress) -> PyResult<Page> {
        let rows = match request {
            Request::Key(key) => self.get(key)?.map(|value| (Slice::from(&key[..]), value)).into_iter().collect(),
            Request::Range(first, last, most) => self.range(first, last).take(*most).try_collect()?,
            Request::Summaries(extent, most) => return self.summaries(extent, *most, progress),
            Request::Messages { extent, reverse } => return self.messages(extent, *reverse),
        };
        Ok(Page { rows, ..Page::default() })
    }

    fn segments_of(&self, extent: &Extent) -> Vec<&Tree> {
        let (since, until) = extent.flushes;
        self.segments.iter().filter(|tree| tree.flushes.0 <= until && since <= tree.flushes.1).collect()
    }

    fn summaries(&self, extent: &Extent, most: usize, progress: &Progress) -> PyResult<Page> {
        let [low, high] = [extent.first, extent.last].map(|id| key(SUMMARY, extent.number, id));
        let (mut page, mut left) = (Page { rows: Vec::new(), first: extent.first, last: extent.last }, most);
        for segment in self.segments_of(extent) {
            for row in segment.map().range(&low, &high) {
                let stored = Summary::of(&row?)?;
                let live = if extent.edition == 0 { stored } else { self.recount(segment, extent.number, stored)? };
                page.rows.push(live.row(extent.number));
                progress.add(1)?;
                left -= 1;
                if left == 0 {
                    return Ok(Page { last: stored.last, ..page });
                }
            }
        }
        Ok(page)
    }

    /// Holes can't just be subtracted: a compaction may have left their messages out already.
    fn recount(&self, segment: &Tree, number: u64, stored: Summary) -> PyResult<Summary> {
        let holes = self.holes(number, stored.first, stored.last)?;
        if holes.is_empty() {
            return Ok(stored);
        }
        let mut live = Summary { first: stored.first, ..Summary::default() };
        for row in segment.map().range(&key(MESSAGES, number, stored.first), &key(MESSAGES, number, stored.last)) {
            live_pieces(&row?.1, stored.first, holes.iter().copied())?.iter().for_each(|piece| live.add(piece));
        }
        Ok(Summary { last: stored.last, ..live })
    }

    fn messages(&self, extent: &Extent, reverse: bool) -> PyResult<Page> {
        let [low, high, end] = [extent.first, extent.last, ID_MAX].map(|id| key(MESSAGES, extent.number, id));
        let segments = self.segments_of(extent).into_iter().map(Tree::map);
        let rows: Box<dyn Iterator<Item = PyResult<Row>>> = if reverse {
            // The row that has the last id may end above it.
            Box::new(segments.rev().flat_map(|map| {
                let below = map.range(&low, &high).rev().filter_ok(|(key, _)| **key < high[..]);
                map.range(&high, &end).take(1).chain(below)
            }))
        } else {
            Box::new(segments.flat_map(|map| map.range(&low, &end)))
        };
        let (mut page, mut bytes) = (Page { rows: Vec::new(), first: extent.first, last: extent.last }, 0);
        for row in rows {
            let (key, mut value) = row?;
            let (first, last) = (id_at(&value, 0)?, split_key(&key)?.1);
            if first <= extent.last {
                bytes += value.len();
                // A copy, or the page would keep a whole block of the engine in memory.
                value = match extent.edition {
                    0 => Slice::from(&*value),
                    _ => joined(&live_pieces(&value, first, self.holes(extent.number, first, last)?)?, false)?.into(),
                };
                page.rows.extend((!value.is_empty()).then(|| (Slice::from(&*key), value)));
            }
            if if reverse { first <= extent.first } else { last >= extent.last } {
                break;
            }
            if bytes >= PAGE_BYTES {
                (page.first, page.last) = if reverse { (first, page.last) } else { (page.first, last) };
                break;
            }
        }
        if reverse {
            page.rows.reverse();
        }
        Ok(page)
    }
}
