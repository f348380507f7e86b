//! The query of a backend's request, and the pieces of its signature (core/pusher/signatures.py).

use std::borrow::Cow;

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedStr;
use pyo3::types::PyDict;
use ring::hmac;

/// The parameters, unescaped and with names in lower case. The last of a name counts, except for `list_name`.
#[pyfunction]
pub fn parse_query<'py>(py: Python<'py>, query: &str, list_name: &str) -> PyResult<Bound<'py, PyDict>> {
    let (parameters, mut list) = (PyDict::new(py), Vec::new());
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        match unescaped(name).to_lowercase() {
            name if name == list_name => list.push(unescaped(value)),
            name => parameters.set_item(name, unescaped(value))?,
        }
    }
    if !list.is_empty() {
        parameters.set_item(list_name, list.join(&format!("&{list_name}=")))?;
    }
    Ok(parameters)
}

/// `name=value` of all parameters but `left_out`, by name, joined by `&` and not escaped.
#[pyfunction]
pub fn sorted_query(parameters: &Bound<'_, PyDict>, left_out: &str) -> PyResult<String> {
    let pairs = parameters.iter().map(|(name, value)| Ok((name.extract()?, value.extract()?)));
    let mut pairs: Vec<(PyBackedStr, PyBackedStr)> = pairs.collect::<PyResult<_>>()?;
    pairs.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    let mut text = String::with_capacity(pairs.iter().map(|(name, value)| name.len() + value.len() + 2).sum());
    for (name, value) in pairs.iter().filter(|(name, _)| &**name != left_out) {
        text.extend([&**name, "=", &**value, "&"]);
    }
    text.pop();
    Ok(text)
}

/// In hex. Python's `hmac` takes four times as long for a request, most of it to copy OpenSSL's contexts.
#[pyfunction]
pub fn hmac_sha256(secret: &str, text: &str) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), text.as_bytes());
    let digit = |half: u8| char::from(b"0123456789abcdef"[usize::from(half)]);
    tag.as_ref().iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// A `%` without two hex digits stays, and what is not UTF-8 becomes U+FFFD.
fn unescaped(text: &str) -> Cow<'_, str> {
    if !text.bytes().any(|byte| byte == b'%' || byte == b'+') {
        return Cow::Borrowed(text);
    }
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let [first, behind @ ..] = rest {
        let digit = |at: usize| behind.get(at).and_then(|byte| char::from(*byte).to_digit(16));
        let (byte, size) = match (first, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => ((high * 16 + low) as u8, 3),
            (b'+', ..) => (b' ', 1),
            _ => (*first, 1),
        };
        bytes.push(byte);
        rest = &rest[size..];
    }
    Cow::Owned(String::from_utf8_lossy(&bytes).into_owned())
}
