//! What web clients and their backends send, without I/O: HTTP/1.1 requests, their queries, and WebSocket frames.

mod head;
mod http;
mod input;
mod query;
mod requests;
mod websocket;

use pyo3::prelude::*;

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<requests::HttpReader>()?;
    module.add_class::<websocket::Answer>()?;
    module.add_class::<websocket::WebSocketReader>()?;
    module.add_function(wrap_pyfunction!(query::hmac_sha256, module)?)?;
    module.add_function(wrap_pyfunction!(query::parse_query, module)?)?;
    module.add_function(wrap_pyfunction!(query::sorted_query, module)?)?;
    module.add_function(wrap_pyfunction!(websocket::close_frame, module)?)?;
    module.add_function(wrap_pyfunction!(websocket::data_frame, module)?)
}
