//! The listeners and the sockets of clients: all their system calls, buffers and TLS.
//!
//! `Sockets` (poll.rs) polls them, and shows the event loop one descriptor. A `Socket` (socket.rs) is a transport in
//! asyncio's sense, on a `Stream` (stream.rs) that knows nothing of Python. The usual input of all sockets reaches
//! Python in one call (intake.rs), and their output leaves it in one (output.rs). A balancer's connection begins with
//! a header (proxy_header.rs), which comes before TLS (tls.rs). Large output that waits for several slow clients is
//! stored once (shared.rs).
//!
//! A request costs one read and one write. Each socket is registered once, edge-triggered, and a short read or write
//! shows that the next one would block. Python keeps the time and the limits (runtime/clients/ports.py).

mod backlog;
mod certificates;
mod helper;
mod intake;
mod output;
mod poll;
mod proxy_header;
mod shared;
mod socket;
mod stream;
mod tls;
mod tls_sessions;
mod tls_suites;

pub use output::write_each;
use pyo3::prelude::*;

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<certificates::TlsConfig>()?;
    module.add_class::<intake::Intake>()?;
    module.add_class::<output::SocketOutput>()?;
    module.add_class::<poll::Sockets>()?;
    module.add_class::<shared::HeldOutput>()?;
    module.add_class::<shared::SharedOutput>()?;
    module.add_class::<socket::Socket>()?;
    module.add_function(wrap_pyfunction!(output::write_each, module)?)
}
