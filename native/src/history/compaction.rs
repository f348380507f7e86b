//! Replaces adjacent trees by one that has only their live rows.
//!
//! What is live is judged by the catalog as of the last flush, and never by the present state: a start replays the
//! entries since then, and these may read what later ones have trimmed.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::chunks::{Head, Piece, id_at, pieces};
use crate::history::job::Progress;
use crate::history::medium::{Kind, Put};
use crate::history::rows::{HOLE, MESSAGES, key, live_pieces, split_key};
use crate::history::segment::SegmentWriter;
use crate::history::version::{Version, merged};
use crate::history::volume::{Tree, Volume};
use crate::values::{ID_MAX, Id};

fn position(all: &[Tree], some: &[Tree]) -> Option<usize> {
    let ids = |trees: &[Tree]| trees.iter().map(|tree| tree.id).collect::<Vec<_>>();
    ids(all).windows(some.len().max(1)).position(|each| each == ids(some))
}

/// Returns whether the trees are layers or segments. Fails unless they are adjacent.
pub fn kind_of(version: &Version, trees: &[Tree]) -> PyResult<Kind> {
    match (position(&version.layers, trees), position(&version.segments, trees)) {
        (Some(_), _) => Ok(Kind::Layer),
        (_, Some(_)) => Ok(Kind::Segment),
        _ => Err(PyValueError::new_err("the trees are not adjacent")),
    }
}

/// The trees that go, and the one that has their live rows.
type Replacement = (Vec<Tree>, Option<Tree>);

/// Copies the live rows of the trees to a new one. A single segment without dead rows stays.
pub fn write(
    volume: &Volume,
    version: &Version,
    kind: Kind,
    trees: Vec<Tree>,
    progress: &Progress,
) -> PyResult<Replacement> {
    if kind == Kind::Segment && trees.len() == 1 && is_all_live(version, &trees, progress)? {
        return Ok((Vec::new(), None));
    }
    let copy = if kind == Kind::Layer { copy_layers } else { copy_segments };
    let flushes = (trees[0].flushes.0, trees[trees.len() - 1].flushes.1);
    let new = volume.write(kind, flushes, Box::new(|put| copy(version, &trees, progress, put)))?;
    Ok((trees, new))
}

/// Replaces the old trees by the new one, if the version still has them.
pub fn install(version: &mut Version, kind: Kind, (old, new): Replacement) {
    let all = if kind == Kind::Layer { &mut version.layers } else { &mut version.segments };
    if let Some(at) = position(all, &old) {
        all.splice(at..at + old.len(), new);
    }
}

/// Finds the live messages of rows. It asks the catalog once for consecutive rows of a channel.
pub struct Sieve {
    version: Version,
    has_holes: bool,
    known: (u64, Option<Id>),
}

impl Sieve {
    pub fn new(version: &Version) -> PyResult<Sieve> {
        Ok(Sieve { version: version.clone(), has_holes: version.has_any(HOLE)?, known: (0, None) })
    }

    /// The row's number, and its live pieces.
    pub fn live<'a>(&mut self, key: &[u8], row: &'a [u8]) -> PyResult<(u64, Vec<Piece<'a>>)> {
        let (number, last) = split_key(key)?;
        if self.known.0 != number {
            self.known = (number, self.version.first_live(number)?);
        }
        let Some(first) = self.known.1.filter(|first| *first <= last) else { return Ok((number, Vec::new())) };
        let holes = if self.has_holes { self.version.holes(number, id_at(row, 0)?, last)? } else { Vec::new() };
        Ok((number, live_pieces(row, first, holes)?))
    }
}

/// Visits each row of messages with its number and its live pieces. False as soon as `visit` says so.
fn all_rows(
    version: &Version,
    trees: &[Tree],
    progress: &Progress,
    mut visit: impl FnMut(&[u8], u64, Vec<Piece<'_>>) -> PyResult<bool>,
) -> PyResult<bool> {
    let mut sieve = Sieve::new(version)?;
    for row in merged(trees, &[MESSAGES], &[MESSAGES + 1]) {
        let (key, value) = row?;
        progress.add(value.len())?;
        let (number, live) = sieve.live(&key, &value)?;
        if !visit(&value, number, live)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_all_live(version: &Version, trees: &[Tree], progress: &Progress) -> PyResult<bool> {
    all_rows(version, trees, progress, |row, _, live| {
        let count: u32 = pieces(row, Head::default())?.iter().map(|(piece, _)| piece.count).sum();
        Ok(live.iter().map(|piece| piece.count).sum::<u32>() == count)
    })
}

fn copy_segments(version: &Version, trees: &[Tree], progress: &Progress, put: Put<'_>) -> PyResult<()> {
    let mut writer = SegmentWriter::new(put);
    all_rows(version, trees, progress, |_, number, live| {
        live.into_iter().try_for_each(|piece| writer.add(number, piece)).map(|()| true)
    })?;
    writer.finish()
}

fn copy_layers(version: &Version, trees: &[Tree], progress: &Progress, put: Put<'_>) -> PyResult<()> {
    let has_older = version.layers[0].id != trees[0].id;
    for row in merged(trees, &[0], &[u8::MAX]) {
        let (key, value) = row?;
        progress.add(key.len() + value.len())?;
        let is_needed = match key[0] {
            HOLE => hides_a_message(version, split_key(&key)?)?,
            _ => has_older || !value.is_empty(),
        };
        if is_needed {
            put(&key, &value)?;
        }
    }
    Ok(())
}

fn hides_a_message(version: &Version, (number, id): (u64, Id)) -> PyResult<bool> {
    if version.first_live(number)?.is_none_or(|first| id < first) {
        return Ok(false);
    }
    let [low, high] = [id, ID_MAX].map(|id| key(MESSAGES, number, id));
    let row = version.segments.iter().find_map(|tree| tree.map().range(&low, &high).next()).transpose()?;
    row.map_or(Ok(false), |(_, value)| Ok(live_pieces(&value, id, [])?.first().is_some_and(|it| it.first == id)))
}
