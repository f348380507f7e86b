//! The protocols of web clients and their backends, without I/O: HTTP/1.1 connections, queries, and WebSocket frames.

mod connection;
mod head;
mod http;
mod input;
pub mod pings;
mod query;
mod request;
mod service;
mod websocket;

use pyo3::prelude::*;

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<connection::HttpConnection>()?;
    module.add_class::<request::Request>()?;
    module.add_class::<service::HttpService>()?;
    module.add_class::<websocket::Answer>()?;
    module.add_class::<websocket::Deflated>()?;
    module.add_class::<websocket::WebSocketReader>()?;
    module.add_function(wrap_pyfunction!(query::hmac_sha256, module)?)?;
    module.add_function(wrap_pyfunction!(query::parse_query, module)?)?;
    module.add_function(wrap_pyfunction!(query::sorted_query, module)?)?;
    module.add_function(wrap_pyfunction!(websocket::close_frame, module)?)?;
    module.add_function(wrap_pyfunction!(websocket::data_frame, module)?)
}
