//! The Python class `Archive`: what one state machine has on disk. Every read of it goes through `Archive::read`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use crate::errors::NotYet;
use crate::history::cache::{Cache, cost};
use crate::history::job::{Job, Progress};
use crate::history::pins::Pins;
use crate::history::rows::{EXPIRY, after, catalog_partition, name_in, record_key};
use crate::history::version::{Extent, Page, Request, Version};
use crate::history::volume::{Tree, Volume};
use crate::history::{compaction, sample};

type Named = Vec<(u64, (u64, u64))>;
/// The number of flushes, the highest number of a channel, the layers and the segments.
type Manifest = (u64, u64, Named, Named);
type Bytes<'py> = Bound<'py, PyBytes>;

#[derive(Default)]
pub struct State {
    pub version: Arc<Version>,
    pub last_number: u64,
    cache: Cache,
    pins: Pins,
    /// During a probe: what was asked for, and is not cached.
    missed: Option<BTreeSet<Request>>,
}

#[pyclass(frozen, from_py_object, module = "riverbus._native")]
#[derive(Clone)]
pub struct Archive {
    #[pyo3(get)]
    pub volume: Volume,
    state: Arc<Mutex<State>>,
    /// If set, reads see this version whatever comes later.
    pinned: Option<Arc<Version>>,
}

impl Archive {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn version(&self) -> Arc<Version> {
        self.pinned.clone().unwrap_or_else(|| self.state().version.clone())
    }

    pub fn change(&self, change: impl FnOnce(&mut Version)) {
        change(Arc::make_mut(&mut self.state().version));
    }

    /// What is not cached is read at once, or raises NotYet with the job that fetches it.
    pub fn read(&self, request: Request) -> PyResult<Arc<Page>> {
        let version = self.version();
        if self.volume.0.medium.is_inspected() {
            return version.answer(&request, &Progress::default()).map(Arc::new);
        }
        if let Some(page) = self.state().cache.get(version.flushes, &request) {
            return Ok(page);
        }
        if let Some(missed) = &mut self.state().missed {
            missed.insert(request);
            return Err(NotYet::new_err(()));
        }
        if !self.volume.0.may_block.load(Relaxed) {
            let pinned = self.state().pins.get(version.flushes, &request);
            return pinned.ok_or_else(|| NotYet::new_err((self.fetch(request),)));
        }
        self.volume.0.blocking_reads.fetch_add(1, Relaxed);
        let page = Arc::new(version.answer(&request, &Progress::default())?);
        self.state().cache.insert(version.flushes, request, page.clone());
        Ok(page)
    }

    fn fetch(&self, request: Request) -> Job {
        let (state, version) = (self.state.clone(), self.version());
        let flushes = version.flushes;
        let work = move |progress: &_| Ok((Arc::new(version.answer(&request, progress)?), request));
        Job::new(work, move |(page, request)| {
            let mut state = state.lock().unwrap();
            state.cache.insert(flushes, request.clone(), page.clone());
            state.pins.add(flushes, request, page)
        })
    }
}

/// The requests for messages share `pages_ahead` further pages.
fn read_ahead(
    version: &Version,
    requests: BTreeSet<Request>,
    pages_ahead: usize,
    mut room: usize,
    progress: &Progress,
) -> PyResult<Vec<(Request, Page)>> {
    let (mut pages, ahead) = (Vec::new(), pages_ahead / requests.len().max(1));
    for mut next in requests.into_iter().map(Some) {
        for _ in 0..=ahead {
            let Some(request) = next.take().filter(|_| room > 0) else { break };
            let page = version.answer(&request, progress)?;
            if let Request::Messages { extent, reverse: false } = request {
                let first = after(page.last).filter(|first| *first <= extent.last);
                next = first.map(|first| Request::Messages { extent: Extent { first, ..extent }, reverse: false });
            }
            let bytes = cost(&page);
            progress.add(bytes)?;
            room = room.saturating_sub(bytes);
            pages.push((request, page));
        }
    }
    Ok(pages)
}

#[pymethods]
impl Archive {
    #[new]
    fn new(volume: Volume) -> Archive {
        Archive { volume, state: Arc::default(), pinned: None }
    }

    fn open(&self, py: Python<'_>, manifest: Manifest) -> PyResult<()> {
        let (flushes, last_number, layers, segments) = manifest;
        let open = |named: Named| named.into_iter().map(|(id, flushes)| self.volume.tree(id, flushes)).collect();
        let [layers, segments]: [PyResult<_>; 2] = py.detach(|| [layers, segments].map(open));
        let mut state = self.state();
        state.version = Arc::new(Version { flushes, layers: layers?, segments: segments? });
        state.last_number = last_number;
        Ok(())
    }

    #[getter]
    fn manifest(&self) -> Manifest {
        let named = |trees: &[Tree]| trees.iter().map(|tree| (tree.id, tree.flushes)).collect();
        let version = self.version();
        (version.flushes, self.state().last_number, named(&version.layers), named(&version.segments))
    }

    pub fn frozen(&self) -> Archive {
        Archive { pinned: Some(self.version()), ..self.clone() }
    }

    #[getter]
    fn layers(&self) -> Vec<Tree> {
        self.version().layers.clone()
    }

    #[getter]
    fn segments(&self) -> Vec<Tree> {
        self.version().segments.clone()
    }

    #[getter]
    fn cached_bytes(&self) -> usize {
        self.state().cache.bytes
    }

    fn limit_cache(&self, bytes: usize) {
        self.state().cache.bytes_max = bytes;
    }

    fn enlarge_cache(&self, bytes: usize) {
        self.state().cache.enlarge(bytes);
    }

    fn begin_probe(&self) {
        self.state().missed = Some(BTreeSet::new());
    }

    #[pyo3(signature = (names = Vec::new(), pages_ahead = 0, bytes_max = 0))]
    fn end_probe(&self, names: Vec<PyBackedBytes>, pages_ahead: usize, bytes_max: usize) -> Option<Job> {
        let missed = self.state().missed.take().filter(|missed| !missed.is_empty() || !names.is_empty())?;
        let keys: Vec<_> = names.iter().map(|name| record_key(catalog_partition(name), name)).collect();
        let (archive, version) = (self.clone(), self.version());
        let flushes = version.flushes;
        let work = move |progress: &Progress| {
            let records = keys.iter().map(|key| Ok(version.get(key)?.map(|record| record.to_vec())));
            let records: Vec<_> = records.collect::<PyResult<_>>()?;
            Ok((records, read_ahead(&version, missed, pages_ahead, bytes_max, progress)?))
        };
        Some(Job::new(work, move |(records, pages)| {
            let mut state = archive.state();
            for (request, page) in pages {
                state.cache.insert(flushes, request, Arc::new(page));
            }
            (state.version.flushes == flushes).then_some(records)
        }))
    }

    fn record<'py>(&self, py: Python<'py>, name: &[u8]) -> PyResult<Option<Bytes<'py>>> {
        let page = self.read(Request::Key(record_key(catalog_partition(name), name)))?;
        Ok(page.rows.first().map(|(_, record)| PyBytes::new(py, record)))
    }

    #[pyo3(signature = (start, stop, first = &[][..], count = usize::MAX))]
    fn records<'py>(
        &self,
        py: Python<'py>,
        start: u16,
        stop: u16,
        first: &[u8],
        count: usize,
    ) -> PyResult<Vec<(Bytes<'py>, Bytes<'py>)>> {
        let end = record_key(stop, b"");
        let page = self.read(Request::Range(record_key(start, first), end.clone(), count))?;
        let rows = page.rows.iter().filter(|(key, _)| **key < *end);
        Ok(rows.map(|(key, record)| (PyBytes::new(py, name_in(key)), PyBytes::new(py, record))).collect())
    }

    fn expiries<'py>(&self, py: Python<'py>, first: &[u8], count: usize) -> PyResult<Vec<Bytes<'py>>> {
        let page = self.read(Request::Range([&[EXPIRY], first].concat(), vec![EXPIRY + 1], count))?;
        Ok(page.rows.iter().map(|(key, _)| PyBytes::new(py, &key[1..])).collect())
    }

    fn live_shares(&self) -> Job {
        sample::job(self.version())
    }

    fn compact(&self, trees: Vec<Tree>) -> PyResult<Job> {
        let (archive, volume, version) = (self.clone(), self.volume.clone(), self.version());
        let kind = compaction::kind_of(&version, &trees)?;
        let work = move |progress: &Progress| compaction::write(&volume, &version, kind, trees, progress);
        let finish = move |replacement| archive.change(|version| compaction::install(version, kind, replacement));
        Ok(Job::new(work, finish).in_background())
    }
}
