//! History on disk (decision 41). Nothing here is replicated: replicas flush and compact at different times.
//!
//! A `Volume` holds a node's trees, which never change once written. An `Archive` is one shard's list of them: segments
//! have messages, and the layers of the catalog have a record for each channel. A flush adds a tree of each kind, and
//! a compaction replaces adjacent trees by one. Both are `Job`s, which run on any thread. A snapshot names its trees.

pub mod archive;
mod cache;
mod compaction;
pub mod damage;
pub mod export;
mod files;
pub mod flush;
mod import;
pub mod job;
mod memory;
mod pins;
pub mod rows;
mod sample;
pub mod version;
pub mod volume;

use pyo3::create_exception;
use pyo3::exceptions::{PyException, PyOSError};
use pyo3::prelude::*;

create_exception!(riverbus._native, HistoryDamaged, PyOSError);
create_exception!(riverbus._native, NotYet, PyException);

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<archive::Archive>()?;
    module.add_class::<export::Export>()?;
    module.add_class::<flush::Flush>()?;
    module.add_class::<import::Import>()?;
    module.add_class::<crate::channel::mending::Mending>()?;
    module.add_class::<job::Job>()?;
    module.add_class::<memory::SimTrees>()?;
    module.add_class::<volume::Tree>()?;
    module.add_class::<volume::Volume>()?;
    module.add("HistoryDamaged", module.py().get_type::<HistoryDamaged>())?;
    module.add("NotYet", module.py().get_type::<NotYet>())
}
