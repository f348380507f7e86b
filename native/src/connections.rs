//! What all client connections of a process have in common, without I/O: the order of replies, output, the commands
//! in flight, the batch of plain writes, fan-out, and the queues of blocked readers. Python decides what commands mean.
//!
//! No object is borrowed while Python runs, because any callback may come back to it.

mod backlog;
mod connection;
mod fanout;
mod flight;
mod in_transit;
mod line;
mod read;
mod rotation;
mod split_dict;
mod subscribers;
mod tickets;
mod turn;
mod waiting;

use pyo3::prelude::*;

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<connection::Connection>()?;
    module.add_class::<fanout::FanoutBase>()?;
    module.add_class::<read::ReadBase>()?;
    module.add_function(wrap_pyfunction!(read::observe_latency, module)?)?;
    module.add_class::<split_dict::SplitDict>()?;
    module.add_class::<subscribers::Subscribers>()?;
    module.add_class::<tickets::Tickets>()?;
    module.add_class::<turn::Connections>()?;
    module.add_class::<waiting::WaitQueues>()
}
