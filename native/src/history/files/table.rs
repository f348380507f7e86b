//! One sorted table (SST) of lsm-tree. No other file knows that engine's API.
//!
//! We use its tables without its `Tree`, whose recovery trusts an unchecked manifest, deletes files, and loads every
//! table. The crate exports them but leaves them out of its documentation, so its version is pinned.
//!
//! The engine compares each block's checksum before it parses the block. But it allocates by a count in the file's
//! table of contents before it checks that, and one flipped bit would abort the process. So the seal has a checksum
//! of the file's tail. The tail also has a random id, which distinguishes the file from any other.

use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use lsm_tree::config::BloomConstructionPolicy::BitsPerKey;
use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{Cache, Checksum, CompressionType, DescriptorTable, InternalValue, SeqNo, Slice, ValueType};
use pyo3::prelude::*;

use super::errors::{damaged, unreadable};
use super::seal::Entry;
use crate::errors::os_error;
use crate::history::job::Progress;
use crate::history::medium::{Kind, Rows};
use crate::system;

const TAIL_BYTES: u64 = 4 << 10; // part of the format
const BLOCK_KEYS_MIN: u32 = 16;
const BLOCK_BYTES: u32 = 4 << 10;
const SEGMENT_BLOCK_BYTES: u32 = 16 << 10;
const FILTER_BITS: f32 = 10.0; // a key: 1 % of absent keys cost a read
const SYNC_BYTES: u64 = 1 << 20; // an fsync of the log may wait for so much
const STEP_BYTES: usize = 128 << 10;
const PAUSE_MAX: Duration = Duration::from_millis(100);
const LOADED_BYTES_MAX: u64 = 16 << 20; // enough for some 200 GB of segments

/// All that reads keep in memory. The caches are scan resistant: what is used once does not displace what is in use.
pub struct Caches {
    blocks: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    pub(super) loaded: quick_cache::sync::Cache<u64, lsm_tree::Table, IndexBytes>,
    next_key: AtomicU64,
}

impl Caches {
    pub fn new(block_bytes: u64, open_files: usize) -> Caches {
        Caches {
            blocks: Arc::new(Cache::with_capacity_bytes(block_bytes)),
            descriptors: Arc::new(DescriptorTable::new(open_files)),
            // An estimate of one item gives one shard, in which the largest index fits.
            loaded: quick_cache::sync::Cache::with_weighter(1, LOADED_BYTES_MAX, IndexBytes),
            next_key: AtomicU64::default(),
        }
    }
}

/// A loaded table holds the top levels of its index and of its filter.
#[derive(Clone)]
pub struct IndexBytes;

impl quick_cache::Weighter<u64, lsm_tree::Table> for IndexBytes {
    fn weight(&self, _: &u64, table: &lsm_tree::Table) -> u64 {
        let rest = 2 << 10;
        u64::from(table.regions.tli.size() + table.regions.filter_tli.map_or(0, |index| index.size()) + rest)
    }
}

pub struct Table {
    pub entry: Entry,
    path: Arc<Path>,
    caches: Arc<Caches>,
    cache_key: u64,
    id: OnceLock<u64>,
}

impl Table {
    pub fn new(path: PathBuf, entry: Entry, caches: Arc<Caches>) -> Table {
        let cache_key = caches.next_key.fetch_add(1, Relaxed);
        Table { entry, path: path.into(), caches, cache_key, id: OnceLock::new() }
    }

    pub fn check(&self) -> PyResult<()> {
        self.check_size().map_err(unreadable(&self.path))
    }

    fn check_size(&self) -> io::Result<()> {
        match fs::metadata(&self.path)?.len() {
            found if found == self.entry.bytes => Ok(()),
            found => Err(io::Error::other(format!("it has {found} bytes instead of {}", self.entry.bytes))),
        }
    }

    fn open(&self) -> io::Result<File> {
        self.check_size().and_then(|()| File::open(&self.path))
    }

    fn load(&self) -> io::Result<lsm_tree::Table> {
        self.caches.loaded.get_or_insert_with(&self.cache_key, || {
            if tail_checksum(&self.open()?, self.entry.bytes)? != self.entry.tail_checksum {
                return Err(io::Error::other("wrong checksum"));
            }
            let (blocks, descriptors) = (self.caches.blocks.clone(), Some(self.caches.descriptors.clone()));
            let (path, unused, pin) = (self.path.to_path_buf(), Checksum::from_raw(0), false);
            let table = lsm_tree::Table::recover(path, unused, 0, self.cache_key, blocks, descriptors, pin, pin);
            let table = table.map_err(io_error)?;
            self.id.get_or_init(|| table.id());
            Ok(table)
        })
    }

    pub fn get(&self, key: &[u8]) -> PyResult<Option<Slice>> {
        let found = self.load().and_then(|table| table.get(key, SeqNo::MAX, Bloom::get_hash(key)).map_err(io_error));
        Ok(found.map_err(unreadable(&self.path))?.map(|row| row.value))
    }

    /// An error stands in the place of the rows that it hides.
    pub fn range(&self, keys: RangeInclusive<Slice>) -> Rows {
        let path = self.path.clone();
        match self.load() {
            Ok(table) => Box::new(table.range(keys).map(move |row| {
                row.map(|row| (row.key.user_key, row.value)).map_err(io_error).map_err(unreadable(&path))
            })),
            Err(error) => Box::new(std::iter::once(Err(unreadable(&path)(error)))),
        }
    }

    /// Reads from the disk, not from a cache, and leaves the disk alone for half of the time.
    pub fn verify(&self, kind: Kind, progress: &Progress) -> PyResult<()> {
        let mut digest = Digest::new(self.open().map_err(unreadable(&self.path))?, kind);
        system::uncache(&digest.file, 0, 0);
        let mut start = Instant::now();
        while let count @ 1.. = digest.step().map_err(unreadable(&self.path))? {
            progress.add(count)?;
            digest.uncache();
            std::thread::sleep(start.elapsed().min(PAUSE_MAX));
            start = Instant::now();
        }
        if digest.hasher.finalize() != self.entry.checksum {
            return Err(damaged(&self.path, "wrong checksum"));
        }
        Ok(())
    }
}

impl Drop for Table {
    /// A cached descriptor would keep the blocks of a removed file.
    fn drop(&mut self) {
        if let Some(id) = self.id.get() {
            self.caches.loaded.remove(&self.cache_key);
            self.caches.descriptors.remove_for_table(&(self.cache_key, *id).into());
        }
    }
}

pub struct TableWriter {
    pub row_bytes: usize,
    path: PathBuf,
    engine: Option<Writer>,
    /// The length of keys that the blocks are sized for.
    key_bytes: usize,
    /// The engine's own checksum of the file is wrong after a short write.
    digest: Digest,
    synced_bytes: u64,
    first: Option<Slice>,
    last: Slice,
}

impl TableWriter {
    pub fn new(path: PathBuf, kind: Kind) -> PyResult<TableWriter> {
        let filter_bits = if kind == Kind::Layer { FILTER_BITS } else { 0.0 }; // segments are only read by ranges
        let engine = Writer::new(path.clone(), RandomState::new().hash_one(&path), 0)
            .map_err(io_error)
            .map_err(os_error(&path))?
            .use_data_block_compression(CompressionType::Lz4)
            .use_bloom_policy(BitsPerKey(filter_bits))
            .use_partitioned_index()
            .use_partitioned_filter();
        let file = fs::set_permissions(&path, Permissions::from_mode(0o600)).and_then(|()| File::open(&path));
        let digest = Digest::new(file.map_err(os_error(&path))?, kind);
        let (engine, first, last) = (Some(engine), None, Slice::empty());
        Ok(TableWriter { row_bytes: 0, path, engine, key_bytes: 0, digest, synced_bytes: 0, first, last })
    }

    pub fn put(&mut self, key: &[u8], value: &[u8]) -> PyResult<()> {
        assert!(*self.last < *key, "keys must rise");
        self.last = key.into();
        self.first.get_or_insert_with(|| key.into());
        let row = InternalValue::from_components(self.last.clone(), value, 0, ValueType::Value);
        self.engine_for(key).write(row).map_err(io_error).map_err(os_error(&self.path))?;
        let steps = self.row_bytes / STEP_BYTES;
        self.row_bytes += key.len() + value.len();
        if self.row_bytes / STEP_BYTES > steps {
            self.key_bytes = 0;
            self.sync_if_due().map_err(os_error(&self.path))?;
        }
        Ok(())
    }

    /// Blocks grow around long keys. With one key in a block, the top level of the index would have all of them.
    fn engine_for(&mut self, key: &[u8]) -> &mut Writer {
        if key.len() > self.key_bytes {
            self.key_bytes = key.len();
            let index = BLOCK_BYTES.max(BLOCK_KEYS_MIN * key.len() as u32);
            let data = if self.digest.kind == Kind::Layer { index } else { index.max(SEGMENT_BLOCK_BYTES) };
            self.engine = self.engine.take().map(|it| it.use_data_block_size(data).use_meta_partition_size(index));
        }
        self.engine.as_mut().expect("it was put back")
    }

    fn sync_if_due(&mut self) -> io::Result<()> {
        if self.digest.catch_up()? >= self.synced_bytes + SYNC_BYTES {
            self.digest.file.sync_data()?;
            self.digest.uncache();
            self.synced_bytes = self.digest.bytes;
        }
        Ok(())
    }

    /// The engine syncs the file and its name.
    pub fn finish(self) -> PyResult<Entry> {
        let TableWriter { path, engine, mut digest, first, last, .. } = self;
        engine.map(Writer::finish).transpose().map_err(io_error).map_err(os_error(&path))?;
        let bytes = digest.catch_up().map_err(os_error(&path))?;
        let tail_checksum = tail_checksum(&digest.file, bytes).map_err(os_error(&path))?;
        let first = first.expect("a table begins with a row");
        Ok(Entry { bytes, checksum: digest.hasher.finalize(), tail_checksum, first, last })
    }
}

/// The checksum of a file, which may still grow.
struct Digest {
    file: File,
    kind: Kind,
    bytes: u64,
    hasher: crc32fast::Hasher,
    buffer: Vec<u8>,
}

impl Digest {
    fn new(file: File, kind: Kind) -> Digest {
        Digest { file, kind, bytes: 0, hasher: crc32fast::Hasher::new(), buffer: Vec::with_capacity(STEP_BYTES) }
    }

    fn step(&mut self) -> io::Result<usize> {
        self.buffer.clear();
        let count = (&self.file).take(STEP_BYTES as u64).read_to_end(&mut self.buffer)?;
        self.hasher.update(&self.buffer);
        self.bytes += count as u64;
        Ok(count)
    }

    /// Returns the file's size.
    fn catch_up(&mut self) -> io::Result<u64> {
        while self.step()? == STEP_BYTES {}
        Ok(self.bytes)
    }

    /// Decision 28. Layers stay in the page cache, because writes wait for their records.
    fn uncache(&self) {
        if self.kind == Kind::Segment {
            system::uncache(&self.file, 0, self.bytes);
        }
    }
}

fn tail_checksum(file: &File, file_bytes: u64) -> io::Result<u32> {
    let mut tail = vec![0; file_bytes.min(TAIL_BYTES) as usize];
    file.read_exact_at(&mut tail, file_bytes.saturating_sub(TAIL_BYTES))?;
    Ok(crc32fast::hash(&tail))
}

fn io_error(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        lsm_tree::Error::ChecksumMismatch { .. } => io::Error::other("wrong checksum"),
        error => io::Error::other(format!("invalid block ({error:?})")),
    }
}
