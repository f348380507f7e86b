//! History on disk (decision 41). Nothing here is replicated: replicas flush and compact at different times.
//!
//! A `Volume` holds a node's trees, which never change once written. An `Archive` is one shard's list of them: segments
//! have messages, and the layers of the catalog have a record for each channel. A flush adds a tree of each kind, and
//! a compaction replaces adjacent trees by one. Both are `Job`s, which run on any thread. A snapshot names its trees.
//!
//! Nothing here knows a `Channel`, so the flush is in channel/flush.rs. A module uses only those named before it:
//!
//! 1. Trees of any rows: job, medium, damage, files, memory, volume, simulated.
//! 2. What the rows mean: rows, version, sample, segment, compaction.
//! 3. The trees of a shard: cache, pins, archive.
//! 4. Their way to another node: export, import.

pub mod archive;
mod cache;
mod compaction;
pub mod damage;
pub mod export;
mod files;
mod import;
pub mod job;
pub mod medium;
mod memory;
mod pins;
pub mod rows;
mod sample;
pub mod segment;
mod simulated;
pub mod version;
pub mod volume;

use pyo3::prelude::*;

use crate::errors::{HistoryDamaged, NotYet};

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<archive::Archive>()?;
    module.add_class::<export::Export>()?;
    module.add_class::<import::Import>()?;
    module.add_class::<job::Job>()?;
    module.add_class::<simulated::SimTrees>()?;
    module.add_class::<volume::Tree>()?;
    module.add_class::<volume::Volume>()?;
    module.add("HistoryDamaged", module.py().get_type::<HistoryDamaged>())?;
    module.add("NotYet", module.py().get_type::<NotYet>())
}
