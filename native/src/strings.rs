//! Loops over the bytes of strings: bitmaps (bits.rs) and HyperLogLogs (hyperloglog.rs). strings.pyi
//! describes them. What they return is stored, so to change a result needs a new level.

mod bits;
mod hyperloglog;

use pyo3::prelude::*;

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(bits::combine_bits, module)?)?;
    module.add_function(wrap_pyfunction!(bits::count_bits, module)?)?;
    module.add_function(wrap_pyfunction!(bits::find_bit, module)?)?;
    module.add_function(wrap_pyfunction!(hyperloglog::hll_add, module)?)?;
    module.add_function(wrap_pyfunction!(hyperloglog::hll_count, module)?)?;
    module.add_function(wrap_pyfunction!(hyperloglog::hll_is_valid, module)?)?;
    module.add_function(wrap_pyfunction!(hyperloglog::hll_merge, module)?)?;
    module.add("HLL_BYTES_MAX", hyperloglog::BYTES_MAX)
}
