//! Trees as directories of lsm-tree, each written by one ingestion. No other file knows that engine's API.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_tree::config::{BlockSizePolicy, CompressionPolicy, PinningPolicy};
use lsm_tree::{AbstractTree, AnyTree, Cache, CompressionType, Config, DescriptorTable, Guard, SeqNo, Slice};
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;

use crate::history::volume::{Fill, Kind, Medium, Rows, SortedMap};
use crate::history::HistoryDamaged;

const OPEN_FILES_MAX: usize = 128;
const LAYER_BLOCK_BYTES: u32 = 4 << 10;
const SEGMENT_BLOCK_BYTES: u32 = 16 << 10;

pub struct Directory {
    path: PathBuf,
    blocks: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
}

impl Directory {
    pub fn new(path: PathBuf, cache_bytes: u64) -> Directory {
        let blocks = Arc::new(Cache::with_capacity_bytes(cache_bytes));
        Directory { path, blocks, descriptors: Arc::new(DescriptorTable::new(OPEN_FILES_MAX)) }
    }

    fn path_of(&self, id: u64) -> PathBuf {
        self.path.join(format!("{id:016x}"))
    }

    /// Indexes and filters are partitioned, and go through the cache: memory does not grow with the data.
    fn config(&self, path: &Path) -> Config {
        Config::new(path, Default::default(), Default::default())
            .use_cache(self.blocks.clone())
            .use_descriptor_table(Some(self.descriptors.clone()))
            .index_block_partitioning_policy(PinningPolicy::all(true))
            .filter_block_partitioning_policy(PinningPolicy::all(true))
            .index_block_pinning_policy(PinningPolicy::disabled())
            .filter_block_pinning_policy(PinningPolicy::disabled())
            .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
    }

    fn ingest(&self, path: &Path, kind: Kind, fill: Fill<'_>) -> PyResult<()> {
        let failed = |error| match error {
            lsm_tree::Error::Io(error) => PyErr::from(error),
            error => PyOSError::new_err(format!("cannot write {}: {error}", path.display())),
        };
        let block_bytes = if kind == Kind::Layer { LAYER_BLOCK_BYTES } else { SEGMENT_BLOCK_BYTES };
        let config = self.config(path).data_block_size_policy(BlockSizePolicy::all(block_bytes));
        let tree = config.expect_point_read_hits(kind == Kind::Segment).open().map_err(failed)?;
        let mut ingestion = tree.ingestion().map_err(failed)?;
        fill(&mut |key, value| ingestion.write(key, value).map_err(failed))?;
        ingestion.finish().map_err(failed)?;
        Ok(File::open(&self.path)?.sync_all()?)
    }
}

impl Medium for Directory {
    fn write(&self, id: u64, kind: Kind, fill: Fill<'_>) -> PyResult<()> {
        DirBuilder::new().mode(0o700).create(self.path_of(id))?;
        self.ingest(&self.path_of(id), kind, fill).inspect_err(|_| drop(self.remove(id)))
    }

    fn open(&self, id: u64) -> PyResult<Box<dyn SortedMap>> {
        let path: Arc<Path> = self.path_of(id).into();
        // Without this file, the engine would begin an empty tree.
        fs::metadata(path.join("current")).map_err(|error| damaged(&path, error.into()))?;
        let tree = self.config(&path).open().map_err(|error| damaged(&path, error))?;
        Ok(Box::new(Files { tree, path }))
    }

    fn ids(&self) -> PyResult<Vec<u64>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries?.collect::<Result<_, _>>()?,
        };
        let id_of = |name: &str| u64::from_str_radix(name, 16).ok().filter(|_| name.len() == 16);
        Ok(entries.iter().filter_map(|entry| id_of(entry.file_name().to_str()?)).collect())
    }

    fn remove(&self, id: u64) -> PyResult<()> {
        Ok(fs::remove_dir_all(self.path_of(id))?)
    }
}

struct Files {
    tree: AnyTree,
    path: Arc<Path>,
}

fn damaged(path: &Path, error: lsm_tree::Error) -> PyErr {
    HistoryDamaged::new_err(format!("cannot read {}: {error}", path.display()))
}

impl SortedMap for Files {
    fn get(&self, key: &[u8]) -> PyResult<Option<Slice>> {
        self.tree.get(key, SeqNo::MAX).map_err(|error| damaged(&self.path, error))
    }

    fn range(&self, first: &[u8], last: &[u8]) -> Rows {
        let (rows, path) = (self.tree.range(first..=last, SeqNo::MAX, None), self.path.clone());
        Box::new(rows.map(move |row| row.into_inner().map_err(|error| damaged(&path, error))))
    }

    fn bytes(&self) -> u64 {
        self.tree.disk_space()
    }

    fn verify(&self) -> PyResult<()> {
        self.range(&[0], &[u8::MAX]).try_for_each(|row| row.map(drop))
    }
}
