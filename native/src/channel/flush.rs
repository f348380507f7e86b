//! The Python class `Flush`: gathers changed channels on the event loop. Its job writes a segment and a layer.

use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::channel::Channel;
use crate::channel::disk::Sealed;
use crate::history::archive::Archive;
use crate::history::damage::unless_damaged;
use crate::history::job::{Job, Progress};
use crate::history::medium::{Kind, Put};
use crate::history::rows::{self, catalog_partition, expiry_key, live_pieces, record_key};
use crate::history::segment::SegmentWriter;
use crate::history::version::Version;

type Changes = Vec<(Vec<u8>, Vec<u8>)>;

#[pyclass(module = "riverbus._native")]
pub struct Flush {
    archive: Archive,
    released: Vec<u64>,
    records: Changes,
    channels: Vec<Sealed>,
}

#[pymethods]
impl Flush {
    #[new]
    fn new(archive: Archive, released: Vec<u64>) -> Flush {
        Flush { archive, released, records: Vec::new(), channels: Vec::new() }
    }

    fn add<'py>(
        &mut self,
        py: Python<'py>,
        channel: &mut Channel,
        key: &[u8],
        deadline: &[u8],
    ) -> PyResult<Bound<'py, PyBytes>> {
        self.channels.extend(channel.seal(py)?);
        let record = [&[u8::try_from(deadline.len())?][..], deadline, &channel.record(py)?, key].concat();
        let (name, object) = (channel.name.as_bytes(py), PyBytes::new(py, &record));
        self.records.push((record_key(catalog_partition(name), name), record));
        Ok(object)
    }

    fn remove(&mut self, name: &[u8]) {
        self.records.push((record_key(catalog_partition(name), name), Vec::new()));
    }

    fn job(&mut self) -> Job {
        let (archive, base) = (self.archive.clone(), self.archive.version());
        let (mut this, number) = (std::mem::replace(self, Flush::new(archive.clone(), Vec::new())), base.flushes + 1);
        let work = move |progress: &Progress| {
            let (volume, flushes) = (this.archive.volume.clone(), (number, number));
            let mut segment = None;
            if this.channels.iter().any(|each| !each.chunks.is_empty()) {
                segment = volume.write(Kind::Segment, flushes, Box::new(|put| this.write_segment(progress, put)))?;
            }
            Ok((volume.write(Kind::Layer, flushes, Box::new(|put| this.write_layer(&base, put)))?, segment))
        };
        Job::new(work, move |(layer, segment)| {
            archive.change(|version| {
                assert_eq!(version.flushes + 1, number, "flushes must not overlap");
                version.flushes = number;
                version.layers.extend(layer);
                version.segments.extend(segment);
            })
        })
    }
}

impl Flush {
    fn write_segment(&mut self, progress: &Progress, put: Put<'_>) -> PyResult<()> {
        let mut writer = SegmentWriter::new(put);
        self.channels.sort_unstable_by_key(|each| each.number);
        for Sealed { number, first_new, chunks, .. } in &self.channels {
            for chunk in chunks {
                progress.add(chunk.len())?;
                live_pieces(chunk, *first_new, [])?.into_iter().try_for_each(|piece| writer.add(*number, piece))?;
            }
        }
        writer.finish()
    }

    fn write_layer(mut self, base: &Version, put: Put<'_>) -> PyResult<()> {
        let mut all: Changes = self.released.iter().map(|number| (rows::first_key(*number), Vec::new())).collect();
        for Sealed { number, first, holes, .. } in &self.channels {
            all.push((rows::first_key(*number), rows::pack(&[first.0, first.1])));
            all.extend(holes.iter().map(|id| (rows::key(rows::HOLE, *number, *id).into(), rows::PRESENT.into())));
        }
        // A damaged layer must not stop flushes. An outdated expiry may stay then, which readers pass over.
        let has_expiries = unless_damaged(base.has_any(rows::EXPIRY)).unwrap_or(Ok(true))?;
        self.records.sort_unstable();
        for (key, record) in self.records {
            if has_expiries {
                let old = unless_damaged(base.get(&key)).unwrap_or(Ok(None))?;
                all.extend(old.and_then(|old| expiry_key(&key, &old)).map(|old| (old, Vec::new())));
            }
            all.extend(expiry_key(&key, &record).map(|new| (new, rows::PRESENT.into())));
            all.push((key, record));
        }
        // Of a key that is both deleted and written, the value stays.
        all.sort_unstable_by(|a, b| (&a.0, &b.1).cmp(&(&b.0, &a.1)));
        all.dedup_by(|later, first| later.0 == first.0);
        all.iter().try_for_each(|(key, value)| put(key, value))
    }
}
