//! The rows of trees. Numbers are big endian. A change needs a new level.
//!
//! ```text
//! segment  MESSAGES, number, last id  -> pieces, as in chunks.rs
//!          SUMMARY, number, last id   -> first id, count, bytes: lets a long trim skip rows
//!          SAMPLE                     -> (number, id)*: see sample.rs
//! catalog  RECORD, partition, name    -> u8 n, n bytes of deadline, channel (channel/record.rs), key
//!          FIRST, number              -> the first live id. Without this row, all messages of the number are dead
//!          HOLE, number, id           -> the message was deleted after its flush
//!          EXPIRY, deadline, key name -> the stream expires then
//! ```
//!
//! A channel has a number from its first flush until it is empty. So RENAME moves no row, and DEL writes one. In the
//! catalog, the newest layer with a key decides, and an empty value means that the key is deleted.

use pyo3::prelude::*;

use crate::chunks::{Head, Piece, pieces};
use crate::history::medium::Row;
use crate::payloads::damaged;
use crate::values::{Id, next_id};

pub const EXPIRY: u8 = b'e';
pub const FIRST: u8 = b'f';
pub const HOLE: u8 = b'h';
pub const MESSAGES: u8 = b'm';
pub const SAMPLE: u8 = b'p';
pub const RECORD: u8 = b'r';
pub const SUMMARY: u8 = b's';
pub const PRESENT: &[u8] = &[1];

/// As in commands/databases.py and core/model/slots.py.
pub const APART_PREFIX: &[u8] = b"__riverbus__:db00:";
pub const PARTITIONS: u32 = 1024;

fn key_name(name: &[u8]) -> &[u8] {
    name.strip_prefix(APART_PREFIX).unwrap_or(name)
}

/// A stream is in the partition of its key, so that SCAN finds it.
#[pyfunction]
pub fn catalog_partition(name: &[u8]) -> u16 {
    (crc32fast::hash(key_name(name)) % PARTITIONS) as u16
}

pub fn record_key(partition: u16, name: &[u8]) -> Vec<u8> {
    [&[RECORD], &partition.to_be_bytes()[..], name].concat()
}

pub fn name_in(record_key: &[u8]) -> &[u8] {
    record_key.get(3..).unwrap_or_default()
}

/// The deadline, which may be empty, and the rest.
pub fn split_record(record: &[u8]) -> Option<(&[u8], &[u8])> {
    record.split_first().and_then(|(size, rest)| rest.split_at_checked(usize::from(*size)))
}

/// What a record says of its channel's rows.
pub struct Outline {
    pub number: u64,
    pub length: u64,
    pub bytes: u64,
    pub first: Id,
    pub last_id: Id,
}

impl Outline {
    pub fn of(record: &[u8]) -> Option<Outline> {
        let ((_, mut rest), mut pairs) = (split_record(record)?, [(0, 0); 9]);
        for pair in &mut pairs {
            *pair = (rmp::decode::read_int(&mut rest).ok()?, rmp::decode::read_int(&mut rest).ok()?);
        }
        let [last_id, _, (length, bytes), _, _, (number, _), _, first, _] = pairs;
        Some(Outline { number, length, bytes, first, last_id })
    }
}

pub fn expiry_key(record_key: &[u8], record: &[u8]) -> Option<Vec<u8>> {
    let (deadline, _) = split_record(record)?;
    (!deadline.is_empty()).then(|| [&[EXPIRY], deadline, key_name(name_in(record_key))].concat())
}

pub fn pack(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

pub fn unpack<const N: usize>(bytes: &[u8]) -> PyResult<[u64; N]> {
    let numbers: [[u8; 8]; N] = bytes.as_chunks().0.try_into().map_err(|_| damaged())?;
    Ok(numbers.map(u64::from_be_bytes))
}

pub fn first_key(number: u64) -> Vec<u8> {
    [&[FIRST], &number.to_be_bytes()[..]].concat()
}

pub fn key(kind: u8, number: u64, (ms, seq): Id) -> [u8; 25] {
    let mut key = [kind; 25];
    key[1..].copy_from_slice([number, ms, seq].map(u64::to_be_bytes).as_flattened());
    key
}

pub fn split_key(key: &[u8]) -> PyResult<(u64, Id)> {
    unpack(&key[1..]).map(|[number, ms, seq]| (number, (ms, seq)))
}

pub fn after(id: Id) -> Option<Id> {
    next_id(id, 0, 1)
}

pub fn before((ms, seq): Id) -> Option<Id> {
    seq.checked_sub(1).map(|seq| (ms, seq)).or_else(|| Some((ms.checked_sub(1)?, u64::MAX)))
}

/// The messages of a row or a chunk from `first` on, without the holes, which must rise.
pub fn live_pieces(row: &[u8], first: Id, holes: impl IntoIterator<Item = Id>) -> PyResult<Vec<Piece<'_>>> {
    let (mut kept, mut holes) = (Vec::new(), holes.into_iter().peekable());
    for (piece, _) in pieces(row, Head::default())? {
        let mut rest = piece.slice(piece.below(first), piece.count)?;
        while rest.count > 0 {
            while holes.next_if(|id| *id < rest.first).is_some() {}
            match holes.peek().map_or(rest.count, |id| rest.below(*id)) {
                0 => drop(rest.take(1)?),
                count => kept.push(rest.take(count)?),
            }
        }
    }
    Ok(kept)
}

/// Of all messages of a channel between two ids.
#[derive(Clone, Copy, Default)]
pub struct Summary {
    pub first: Id,
    pub last: Id,
    pub count: u64,
    pub bytes: u64,
}

impl Summary {
    pub fn of((key, value): &Row) -> PyResult<Summary> {
        let [ms, seq, count, bytes] = unpack(value)?;
        Ok(Summary { first: (ms, seq), last: split_key(key)?.1, count, bytes })
    }

    pub fn row(&self, number: u64) -> Row {
        let value = pack(&[self.first.0, self.first.1, self.count, self.bytes]);
        (key(SUMMARY, number, self.last)[..].into(), value.into())
    }

    pub fn add(&mut self, piece: &Piece<'_>) {
        self.last = piece.last();
        self.count += u64::from(piece.count);
        self.bytes += u64::from(piece.body_bytes);
    }
}
