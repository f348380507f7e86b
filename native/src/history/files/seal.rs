//! The file that lists a tree's tables. Numbers are big endian. A change needs a new level.
//!
//! ```text
//! seal   "RBTREE01", u64 id, u8 1 for a layer or 0 for a segment, tables, u32 CRC-32 of all that
//! table  u64 size, u32 CRC-32, u32 CRC-32 of its tail, first key, last key
//! key    u16 n, n bytes
//! ```

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bytes::{Buf, BufMut};
use lsm_tree::Slice;
use pyo3::prelude::*;

use super::errors::{damaged, unreadable};
use crate::errors::os_error;
use crate::history::medium::Kind;

const MAGIC: &[u8] = b"RBTREE01";

pub struct Entry {
    pub bytes: u64,
    pub checksum: u32,
    pub tail_checksum: u32,
    pub first: Slice,
    pub last: Slice,
}

pub struct Seal {
    pub id: u64,
    pub kind: Kind,
    pub tables: Vec<Entry>,
}

impl Seal {
    pub fn write(&self, path: &Path) -> PyResult<()> {
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(os_error(path))?;
        file.write_all(&self.encode()?).and_then(|()| file.sync_all()).map_err(os_error(path))
    }

    pub fn read(path: &Path, id: u64) -> PyResult<Seal> {
        match Seal::decode(&fs::read(path).map_err(unreadable(path))?) {
            Some(seal) if seal.id == id => Ok(seal),
            Some(seal) => Err(damaged(path, format!("it belongs to {:016x}", seal.id))),
            None => Err(damaged(path, "wrong checksum or format")),
        }
    }

    fn encode(&self) -> PyResult<Vec<u8>> {
        let mut data = MAGIC.to_vec();
        data.put_u64(self.id);
        data.put_u8((self.kind == Kind::Layer).into());
        for table in &self.tables {
            data.put_u64(table.bytes);
            data.put_u32(table.checksum);
            data.put_u32(table.tail_checksum);
            for key in [&table.first, &table.last] {
                data.put_u16(key.len().try_into()?);
                data.put_slice(key);
            }
        }
        data.put_u32(crc32fast::hash(&data));
        Ok(data)
    }

    fn decode(data: &[u8]) -> Option<Seal> {
        fn key(rest: &mut &[u8]) -> Option<Slice> {
            let size = usize::from(rest.try_get_u16().ok()?);
            rest.split_off(..size).map(Slice::from)
        }
        let (body, checksum) = data.split_last_chunk()?;
        let mut rest = body.strip_prefix(MAGIC).filter(|_| crc32fast::hash(body).to_be_bytes() == *checksum)?;
        let id = rest.try_get_u64().ok()?;
        let kind = if rest.try_get_u8().ok()? == 1 { Kind::Layer } else { Kind::Segment };
        let mut tables = Vec::new();
        while !rest.is_empty() {
            tables.push(Entry {
                bytes: rest.try_get_u64().ok()?,
                checksum: rest.try_get_u32().ok()?,
                tail_checksum: rest.try_get_u32().ok()?,
                first: key(&mut rest)?,
                last: key(&mut rest)?,
            });
        }
        Some(Seal { id, kind, tables })
    }
}
