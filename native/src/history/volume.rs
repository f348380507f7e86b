//! The trees of a node. A tree is an immutable sorted map, and may be removed once nothing refers to it.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use pyo3::prelude::*;

use crate::errors::HistoryDamaged;
use crate::history::damage::{Lost, Watched, damage_in, unless_damaged};
use crate::history::files::Directory;
use crate::history::job::{Job, Progress};
use crate::history::medium::{Fill, Kind, Medium, Put, SortedMap};
use crate::history::memory::Memory;

/// Empty while its tree is being written or removed.
type Claim = OnceLock<Watched>;

#[pyclass(frozen, from_py_object, module = "riverbus._native")]
#[derive(Clone)]
pub struct Tree {
    #[pyo3(get)]
    pub id: u64,
    /// The numbers of the first and the last flush that it has rows of.
    #[pyo3(get)]
    pub flushes: (u64, u64),
    claim: Arc<Claim>,
}

impl Tree {
    pub fn map(&self) -> &dyn SortedMap {
        self.watched()
    }

    fn watched(&self) -> &Watched {
        self.claim.get().expect("only open trees are handed out")
    }
}

#[pymethods]
impl Tree {
    #[getter]
    fn bytes(&self) -> u64 {
        self.map().bytes()
    }

    #[getter]
    fn damage(&self) -> Option<String> {
        self.watched().damage()
    }

    fn verify(&self) -> Job {
        let tree = self.clone();
        Job::new(move |progress| tree.map().verify(progress), |()| ()).in_background()
    }
}

pub struct Shared {
    pub medium: Arc<dyn Medium>,
    claims: Mutex<HashMap<u64, Weak<Claim>>>,
    next_id: AtomicU64,
    pub may_block: AtomicBool,
    pub blocking_reads: AtomicU64,
}

#[pyclass(frozen, from_py_object, module = "riverbus._native")]
#[derive(Clone)]
pub struct Volume(pub Arc<Shared>);

impl Volume {
    pub fn on(medium: Arc<dyn Medium>, first_id: u64) -> Volume {
        let (claims, next_id) = (Mutex::default(), first_id.into());
        Volume(Arc::new(Shared { medium, claims, next_id, may_block: true.into(), blocking_reads: 0.into() }))
    }

    /// `Err` has the claim of somebody else.
    fn claim(&self, id: u64) -> Result<Arc<Claim>, Arc<Claim>> {
        let mut claims = self.0.claims.lock().unwrap();
        if let Some(held) = claims.get(&id).and_then(Weak::upgrade) {
            return Err(held);
        }
        let claim = Arc::default();
        claims.retain(|_, each| each.strong_count() > 0);
        claims.insert(id, Arc::downgrade(&claim));
        Ok(claim)
    }

    fn opened(&self, id: u64, flushes: (u64, u64), claim: Arc<Claim>) -> PyResult<Tree> {
        let map = self.0.medium.open(id)?;
        claim.get_or_init(|| Watched::new(map, None));
        Ok(Tree { id, flushes, claim })
    }

    /// None if it has got no row.
    pub fn write(&self, kind: Kind, flushes: (u64, u64), fill: Fill<'_>) -> PyResult<Option<Tree>> {
        self.write_as(self.0.next_id.fetch_add(1, Relaxed), kind, flushes, fill)
    }

    /// An id stands for the same messages and records on every node. It replaces the remains of an earlier try,
    /// or a damaged tree.
    pub fn write_as(&self, id: u64, kind: Kind, flushes: (u64, u64), fill: Fill<'_>) -> PyResult<Option<Tree>> {
        let (claim, mut is_empty) = match self.claim(id) {
            Ok(claim) => (claim, true),
            Err(claim) => return self.rewrite(Tree { id, flushes, claim }, kind, fill),
        };
        if self.ids()?.contains(&id) {
            self.0.medium.remove(id, None)?;
        }
        let watched = |put: Put<'_>| {
            fill(&mut |key, value| {
                is_empty = false;
                put(key, value)
            })
        };
        self.0.medium.write(id, kind, Box::new(watched))?;
        if is_empty {
            return self.0.medium.remove(id, None).map(|()| None);
        }
        self.opened(id, flushes, claim).map(Some)
    }

    /// What is left of a damaged tree stays until all of its replacement is on the disk.
    fn rewrite(&self, tree: Tree, kind: Kind, fill: Fill<'_>) -> PyResult<Option<Tree>> {
        let (id, medium) = (tree.id, &self.0.medium);
        let damage = tree.claim.get().and_then(Watched::damage).ok_or_else(|| busy(id))?;
        let Some(copy) = self.write(kind, tree.flushes, fill)? else { return Ok(None) };
        tree.watched().replace(Box::new(Lost(damage.clone())), Some(damage));
        medium.remove(id, None)?;
        let mut rows = copy.map().range(&[0], &[u8::MAX]);
        let fill = |put: Put<'_>| rows.try_for_each(|row| row.and_then(|(key, value)| put(&key, &value)));
        medium.write(id, kind, Box::new(fill))?;
        tree.watched().replace(medium.open(id)?, None);
        Ok(Some(tree))
    }

    fn remains(&self, id: u64, flushes: (u64, u64)) -> PyResult<Tree> {
        let whole = self.tree(id, flushes);
        let Some(damage) = damage_in(&whole) else { return whole };
        let claim = self.claim(id).map_err(|_| busy(id))?;
        let map = unless_damaged(self.0.medium.open_remains(id)).transpose()?;
        claim.get_or_init(|| Watched::new(map.unwrap_or_else(|| Box::new(Lost(damage.clone()))), Some(damage)));
        Ok(Tree { id, flushes, claim })
    }

    pub fn tree(&self, id: u64, flushes: (u64, u64)) -> PyResult<Tree> {
        match self.claim(id) {
            Ok(claim) => self.opened(id, flushes, claim),
            Err(claim) if claim.get().is_some() => Ok(Tree { id, flushes, claim }),
            Err(_) => Err(busy(id)),
        }
    }
}

fn busy(id: u64) -> PyErr {
    HistoryDamaged::new_err(format!("tree {id:016x} is being written or removed"))
}

#[pymethods]
impl Volume {
    #[staticmethod]
    #[pyo3(signature = (directory, cache_bytes, first_id, open_files=32))]
    fn open(directory: PathBuf, cache_bytes: u64, first_id: u64, open_files: usize) -> Volume {
        Volume::on(Arc::new(Directory::new(directory, cache_bytes, open_files)), first_id)
    }

    #[staticmethod]
    fn in_memory(first_id: u64) -> Volume {
        Volume::on(Arc::new(Memory::default()), first_id)
    }

    fn reopened(&self, first_id: u64) -> Volume {
        Volume::on(self.0.medium.clone(), first_id)
    }

    #[getter]
    fn may_block(&self) -> bool {
        self.0.may_block.load(Relaxed)
    }

    #[setter]
    fn set_may_block(&self, may_block: bool) {
        self.0.may_block.store(may_block, Relaxed);
    }

    #[getter]
    fn blocking_reads(&self) -> u64 {
        self.0.blocking_reads.load(Relaxed)
    }

    fn ids(&self) -> PyResult<Vec<u64>> {
        self.0.medium.ids()
    }

    fn open_tree(&self, py: Python<'_>, id: u64, flushes: (u64, u64)) -> PyResult<Tree> {
        let tree = py.detach(|| self.tree(id, flushes))?;
        tree.damage().map_or(Ok(tree), |text| Err(HistoryDamaged::new_err(text)))
    }

    fn open_remains(&self, py: Python<'_>, id: u64, flushes: (u64, u64)) -> PyResult<Tree> {
        py.detach(|| self.remains(id, flushes))
    }

    fn collect(&self) -> Job {
        let volume = self.clone();
        let work = move |progress: &Progress| {
            volume.ids()?.into_iter().try_for_each(|id| match volume.claim(id) {
                Ok(_claim) => volume.0.medium.remove(id, Some(progress)),
                Err(_) => Ok(()),
            })
        };
        Job::new(work, |()| ())
    }
}
