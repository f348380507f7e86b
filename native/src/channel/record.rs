//! A disk channel as the catalog has it: its numbers, in msgpack. A change needs a new level.
//!
//! `Outline` in history/rows.rs reads some of the same numbers.

use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::channel::Channel;
use crate::channel::cold::Disk;
use crate::history::archive::Archive;
use crate::history::rows::split_record;
use crate::history::version::Extent;
use crate::payloads::damaged;

/// No snapshot has this number, so the first change of a loaded channel is noticed.
const NO_EPOCH: i64 = -2;

impl Channel {
    /// As it will be once the flush that has just sealed it is done.
    pub fn record(&self, py: Python<'_>) -> PyResult<Vec<u8>> {
        let Disk { cold, sealed, wipes, .. } = self.disk.as_deref().ok_or_else(damaged)?;
        let pairs = [
            (self.last_ms, self.last_seq),
            (self.dropped_ms, self.dropped_seq),
            (self.length, self.retained_bytes),
            (self.added, self.queued),
            (self.is_explicit.into(), *wipes),
            (cold.extent.number, cold.extent.edition + u64::from(!cold.sealed_holes.is_empty())),
            cold.extent.flushes,
            self.first(py)?,
            *sealed,
        ];
        let mut out = Vec::with_capacity(80);
        for number in pairs.into_iter().flat_map(<[u64; 2]>::from) {
            rmp::encode::write_uint(&mut out, number).map_err(std::io::Error::from)?;
        }
        Ok(out)
    }
}

#[pyfunction]
pub fn channel_of_record<'a>(
    archive: Archive,
    name: Bound<'_, PyBytes>,
    record: &'a [u8],
    rule: Py<PyAny>,
) -> PyResult<(Channel, &'a [u8])> {
    let ((_, mut rest), home) = (split_record(record).ok_or_else(damaged)?, name.py().None());
    let mut number = || rmp::decode::read_int::<u64, _>(&mut rest).map_err(|_| damaged());
    let mut pair = || PyResult::Ok((number()?, number()?));
    let mut channel = Channel::new(0, name, rule, home, NO_EPOCH, pair()?);
    (channel.dropped_ms, channel.dropped_seq) = pair()?;
    (channel.length, channel.retained_bytes) = pair()?;
    (channel.added, channel.queued) = pair()?;
    let ((is_explicit, wipes), (number, edition)) = (pair()?, pair()?);
    let extent = Extent { number, edition, flushes: pair()?, first: pair()?, last: pair()? };
    let mut disk = Disk { flushed: extent.last, sealed: extent.last, ..Disk::new(archive, wipes) };
    (disk.cold.extent, disk.cold.count, disk.cold.bytes) = (extent, channel.length, channel.retained_bytes);
    (channel.is_explicit, channel.disk) = (is_explicit == 1, Some(Box::new(disk)));
    Ok((channel, rest))
}
