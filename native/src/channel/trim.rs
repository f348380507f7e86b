//! How many entries a trim takes from a stream.
//!
//! Redis keeps a stream in nodes of some entries. `~` removes whole nodes, and XINFO STREAM counts them. Here there are
//! no nodes, so their size is computed from the average entry. It is exact for entries of one size.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::payloads::{damaged, field_count};
use crate::values::Id;

/// Redis' stream-node-max-bytes, less about what the node itself takes.
const NODE_BYTES: u64 = 4096 - 30;
/// About what an entry takes in a node, without its fields.
const ENTRY_BYTES: u64 = 8;
/// Without LIMIT, `~` trims so many nodes of the configured size, and so many entries at most, as in Redis.
const LIMIT_NODES: u64 = 100;
const LIMIT_MAX: u64 = 1_000_000;

/// `Trim` of commands/streams.py
pub type Trim<'py> = (Option<u64>, Option<Id>, bool, Option<u64>, Bound<'py, PyAny>, u64);

/// The numbers of a stream from which its nodes are computed.
#[derive(Clone, Copy, Default)]
pub struct Totals {
    pub length: u64,
    pub retained_bytes: u64,
    pub added: u64,
}

pub fn node_entries(stream: Totals, most: u64) -> u64 {
    match stream.retained_bytes.checked_div(stream.length).unwrap_or(0) {
        0 => most,
        size => most.min(1 + NODE_BYTES.saturating_sub(size) / (size + ENTRY_BYTES)),
    }
}

pub fn count(
    stream: Totals,
    count_below: impl FnOnce(Id) -> PyResult<u64>,
    trim: Trim<'_>,
    node_base: u64,
    derives_nodes: bool,
) -> PyResult<u64> {
    let (maxlen, minid, is_approximate, limit, _, node_max) = trim;
    let excess = match maxlen {
        Some(maxlen) => stream.length.saturating_sub(maxlen),
        None => count_below(minid.unwrap_or_default())?,
    };
    if excess == 0 || !is_approximate {
        return Ok(excess);
    }
    let most = excess.min(match limit {
        Some(0) => u64::MAX,
        Some(limit) => limit,
        None if node_max == 0 => LIMIT_MAX,
        None => node_max.saturating_mul(LIMIT_NODES).min(LIMIT_MAX),
    });
    if most >= stream.length {
        return Ok(stream.length);
    }
    let node = if derives_nodes { node_entries(stream, node_max) } else { node_max }.max(1);
    let in_oldest = node - stream.added.saturating_sub(stream.length).saturating_sub(node_base) % node;
    Ok(most.checked_sub(in_oldest).map_or(0, |more| most - more % node))
}

#[pyfunction]
pub fn check_trim(trim: &Bound<'_, PyTuple>) -> PyResult<()> {
    if trim.get_borrowed_item(0)?.is_none() == trim.get_borrowed_item(1)?.is_none() {
        return Err(PyValueError::new_err("a trim must have either a length or an id"));
    }
    Ok(())
}

#[pyfunction]
pub fn check_xadd(command: &Bound<'_, PyTuple>) -> PyResult<()> {
    let (body, trim) = (command.get_borrowed_item(1)?, command.get_item(5)?);
    field_count(body.extract()?).ok_or_else(damaged)?;
    trim.cast().map_or(Ok(()), check_trim)
}
