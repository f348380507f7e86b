//! Trees as directories. Each has tables (files/table.rs) with ascending ranges of keys, and a seal that lists them.
//!
//! The seal is written last and removed first, so only a whole tree opens. Opening reads the seal and compares the
//! tables' sizes. Other damage is found by the read that meets it, or by `verify`. No read changes a file.

mod errors;
mod seal;
mod table;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_tree::Slice;
use pyo3::prelude::*;

use crate::errors::os_error;
use crate::history::job::Progress;
use crate::history::medium::{Fill, Kind, Medium, Rows, SortedMap};
use crate::removal;
use seal::Seal;
use table::{Caches, Table, TableWriter};

const SEAL: &str = "seal";
const TABLE_BYTES: usize = 64 << 20; // before compression

pub struct Directory {
    path: PathBuf,
    caches: Arc<Caches>,
    table_bytes: usize,
}

impl Directory {
    pub fn new(path: PathBuf, cache_bytes: u64, open_files: usize) -> Directory {
        Directory { path, caches: Arc::new(Caches::new(cache_bytes, open_files)), table_bytes: TABLE_BYTES }
    }

    fn path_of(&self, id: u64) -> PathBuf {
        self.path.join(format!("{id:016x}"))
    }

    fn files(&self, id: u64) -> PyResult<Files> {
        let path = self.path_of(id);
        let Seal { kind, tables, .. } = Seal::read(&path.join(SEAL), id)?;
        let open = |(number, entry)| Table::new(table_path(&path, number), entry, self.caches.clone());
        let tables = tables.into_iter().enumerate().map(open).collect();
        Ok(Files { id, kind, path, tables })
    }

    fn write_files(&self, id: u64, kind: Kind, fill: Fill<'_>) -> PyResult<()> {
        let (path, mut tables, mut current) = (self.path_of(id), Vec::new(), None);
        fill(&mut |key, value| {
            let writer = match &mut current {
                Some(writer) => writer,
                None => current.insert(TableWriter::new(table_path(&path, tables.len()), kind)?),
            };
            writer.put(key, value)?;
            if let Some(full) = current.take_if(|writer| writer.row_bytes >= self.table_bytes) {
                tables.push(full.finish()?);
            }
            Ok(())
        })?;
        tables.extend(current.map(TableWriter::finish).transpose()?);
        assert!(tables.is_sorted_by(|a, b| a.last < b.first), "keys must rise");
        Seal { id, kind, tables }.write(&path.join(SEAL))?;
        sync_directory(&path)?;
        sync_directory(&self.path)
    }
}

impl Medium for Directory {
    fn write(&self, id: u64, kind: Kind, fill: Fill<'_>) -> PyResult<()> {
        let path = self.path_of(id);
        DirBuilder::new().mode(0o700).create(&path).map_err(os_error(&path))?;
        self.write_files(id, kind, fill).inspect_err(|_| drop(self.remove(id, None)))
    }

    fn open(&self, id: u64) -> PyResult<Box<dyn SortedMap>> {
        let files = self.files(id)?;
        files.tables.iter().try_for_each(Table::check)?;
        Ok(Box::new(files))
    }

    fn open_remains(&self, id: u64) -> PyResult<Box<dyn SortedMap>> {
        Ok(Box::new(self.files(id)?))
    }

    fn ids(&self) -> PyResult<Vec<u64>> {
        let id_of = |path: &PathBuf| {
            let id = u64::from_str_radix(path.file_name()?.to_str()?, 16).ok()?;
            (*path == self.path_of(id)).then_some(id)
        };
        Ok(list(&self.path)?.iter().filter_map(id_of).collect())
    }

    /// Durable on return: what was erased must not come back after a power cut.
    fn remove(&self, id: u64, progress: Option<&Progress>) -> PyResult<()> {
        let path = self.path_of(id);
        let mut files = list(&path)?;
        files.sort_by_key(|file| !file.ends_with(SEAL));
        for file in &files {
            if let Some(progress) = progress {
                removal::wait_for_queue(|| progress.add(0))?;
            }
            removal::remove(file).map_err(os_error(file))?;
        }
        unless_absent(fs::remove_dir(&path)).map_err(os_error(&path))?;
        sync_directory(&self.path)
    }
}

struct Files {
    id: u64,
    kind: Kind,
    path: PathBuf,
    tables: Arc<[Table]>,
}

impl Files {
    fn overlapping(&self, first: &[u8], last: &[u8]) -> std::ops::Range<usize> {
        let start = self.tables.partition_point(|table| *table.entry.last < *first);
        start..start + self.tables[start..].partition_point(|table| first <= last && *table.entry.first <= *last)
    }
}

impl SortedMap for Files {
    fn get(&self, key: &[u8]) -> PyResult<Option<Slice>> {
        self.overlapping(key, key).next().map_or(Ok(None), |at| self.tables[at].get(key))
    }

    fn range(&self, first: &[u8], last: &[u8]) -> Rows {
        let (tables, keys) = (self.tables.clone(), Slice::from(first)..=Slice::from(last));
        Box::new(self.overlapping(first, last).flat_map(move |at| tables[at].range(keys.clone())))
    }

    fn bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.entry.bytes).sum()
    }

    fn verify(&self, progress: &Progress) -> PyResult<()> {
        Seal::read(&self.path.join(SEAL), self.id)?;
        self.tables.iter().try_for_each(|table| table.verify(self.kind, progress))
    }
}

fn table_path(tree: &Path, number: usize) -> PathBuf {
    tree.join(format!("{number:06}.table"))
}

fn list(directory: &Path) -> PyResult<Vec<PathBuf>> {
    let paths = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    unless_absent(paths).map_err(os_error(directory))
}

fn unless_absent<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

fn sync_directory(path: &Path) -> PyResult<()> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(os_error(path))
}
