//! A cache in front of the Python command parser, like a database's cache of prepared statements.
//!
//! A command's layout (wire/redis/row.py) divides its arguments into data, such as keys and values, and options. The
//! Python parser runs once for each distinct list of options. Its result is the template for later commands with the
//! same options: their data replaces its first fields. Whatever does not fit its layout goes to the Python parser.

use std::collections::{BTreeMap, HashSet};
use std::mem;
use std::ops::Range;
use std::sync::Mutex;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PySequence, PyTuple, PyType};

use super::doubles::parse_score;
use super::number;
use crate::ids::{Ids, parse_id};
use crate::payloads::{LENGTH_BYTES, encode_fields, slices_of};
use crate::values::{message_id, named_tuple, range_end};

type Value<'py> = Bound<'py, PyAny>;

/// A word of a layout.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Option,
    OptionsThrough(&'static str),
    NewId,
    Flags,
    Key,
    Keys,
    CountedKeys,
    Streams,
    Offsets,
    Value,
    Values,
    Elements,
    Pairs,
    Fields,
    Ids,
    Scored,
    Integer,
    Min,
    Max,
}

fn part_of(word: &str) -> PyResult<Part> {
    Ok(match word {
        "_" => Part::Option,
        "..*" => Part::NewId,
        "..STREAMS" => Part::OptionsThrough("STREAMS"),
        "flags" => Part::Flags,
        "key" => Part::Key,
        "keys" => Part::Keys,
        "numkeys" => Part::CountedKeys,
        "streams" => Part::Streams,
        "offsets" => Part::Offsets,
        "value" => Part::Value,
        "values" => Part::Values,
        "elements" => Part::Elements,
        "pairs" => Part::Pairs,
        "fields" => Part::Fields,
        "ids" => Part::Ids,
        "scored" => Part::Scored,
        "integer" => Part::Integer,
        "min" => Part::Min,
        "max" => Part::Max,
        _ => return Err(PyValueError::new_err(format!("{word} is no part of a layout"))),
    })
}

/// `_TemplateLimits` in wire/redis/table.py.
#[derive(FromPyObject)]
struct Limits {
    reserved_prefix: Vec<u8>,
    key_bytes: usize,
    value_bytes: usize,
    arguments: usize,
    options_bytes: u8,
    templates: usize,
}

/// One command's arguments, divided by its layout. It is reused for the next command.
#[derive(Default)]
pub struct Parts {
    /// Each has its length in front. This is the key of the cache.
    options: Vec<u8>,
    data: Vec<(Part, Range<usize>)>,
    body: Vec<u8>,
}

impl Parts {
    /// None unless the arguments fit the layout, and the Python parser would accept all data as it is.
    fn divide(&mut self, layout: &[Part], args: &[&[u8]], limits: &Limits) -> Option<()> {
        self.options.clear();
        self.options.push(0); // comparing two unallocated vectors takes glibc 200 ns on some processors
        self.data.clear();
        let is_key = |key: &&[u8]| key.len() <= limits.key_bytes && !key.starts_with(&limits.reserved_prefix);
        let are_ids = |ids: &[&[u8]]| !ids.is_empty() && ids.iter().all(|id| parse_id(id).is_some());
        let (mut at, mut given_id) = (1, None);
        for &part in layout {
            let rest = &args[at..];
            let count = match part {
                Part::Option | Part::Key | Part::Value | Part::Integer | Part::Min | Part::Max => 1,
                Part::OptionsThrough(last) => {
                    1 + rest.iter().position(|arg| arg.eq_ignore_ascii_case(last.as_bytes()))?
                }
                Part::NewId => 1 + (0..rest.len()).find(|&at| is_new_id(rest, at))?,
                Part::Flags => rest.iter().take_while(|arg| arg.first().is_some_and(u8::is_ascii_alphabetic)).count(),
                Part::Scored => {
                    self.options[0] = u8::from(rest.len() > 2); // some options allow only one pair
                    (rest.len().is_multiple_of(2)).then_some(rest.len())?
                }
                Part::CountedKeys => {
                    let (count, []) = number(rest.first()?)? else { return None };
                    at += 1;
                    count.try_into().ok()?
                }
                Part::Streams => (rest.len().is_multiple_of(2)).then_some(rest.len() / 2)?,
                Part::Offsets if !are_ids(rest) => break,
                Part::Pairs => (rest.len().is_multiple_of(2)).then_some(rest.len())?,
                Part::Keys | Part::Offsets | Part::Elements | Part::Values | Part::Fields | Part::Ids => rest.len(),
            };
            let taken = args[at..].get(..count).filter(|_| args.len() <= limits.arguments)?;
            at += count;
            let is_valid = match part {
                Part::NewId if taken[count - 1] != b"*" => {
                    self.options[0] = 1; // the template has one more field of data
                    self.add_options(&taken[..count - 1], limits)?;
                    given_id = Some((part, at - 1..at));
                    continue;
                }
                Part::Option | Part::OptionsThrough(_) | Part::NewId | Part::Flags => {
                    self.add_options(taken, limits)?;
                    continue;
                }
                Part::Key | Part::CountedKeys => taken.iter().all(is_key),
                Part::Keys => count > 0 && taken.iter().all(is_key),
                Part::Streams => count > 0 && taken.iter().all(is_key) && are_distinct(taken),
                Part::Value => taken[0].len() <= limits.value_bytes,
                Part::Elements | Part::Pairs => count > 0 && taken.iter().all(|each| each.len() <= limits.value_bytes),
                Part::Fields => {
                    let size = taken.iter().fold(LENGTH_BYTES, |size, field| size + LENGTH_BYTES + field.len());
                    count > 0 && count.is_multiple_of(2) && size <= limits.value_bytes
                }
                Part::Ids => are_ids(taken),
                Part::Integer => integer(taken[0]).is_some(),
                Part::Min | Part::Max => score_bound(taken[0]).is_some(),
                Part::Scored => {
                    let size: usize = taken.iter().map(|arg| arg.len()).sum();
                    count > 0 && size <= limits.value_bytes && scored(taken).all(|(score, _)| score.is_some())
                }
                Part::Offsets | Part::Values => true,
            };
            is_valid.then(|| self.data.push((part, at - count..at)))?;
        }
        if let [.., max @ (Part::Max, _), min @ (Part::Min, _)] = &mut self.data[..] {
            mem::swap(max, min);
        }
        self.data.extend(given_id);
        self.add_options(&args[at..], limits)
    }

    fn add_options(&mut self, options: &[&[u8]], limits: &Limits) -> Option<()> {
        for option in options {
            if self.options.len() + option.len() >= limits.options_bytes.into() {
                return None;
            }
            self.options.push(option.len() as u8);
            self.options.extend(*option);
        }
        Some(())
    }

    /// Does an option equal a key? Then a parsed command does not show which of the two the parser has taken.
    fn is_ambiguous(&self, args: &[&[u8]]) -> bool {
        let options = (1..args.len()).filter(|at| !self.data.iter().any(|(_, range)| range.contains(at)));
        let mut keys = self.data.iter().filter(|(part, _)| *part == Part::Key);
        keys.any(|(_, key)| options.clone().any(|at| args[at] == args[key.start]))
    }

    /// The index of the first argument of data part `at`.
    pub fn start(&self, at: usize) -> usize {
        self.data[at].1.start
    }

    /// A data part that is one string.
    #[inline(always)]
    pub fn bytes<'a>(&'a mut self, args: &[&'a [u8]], at: usize) -> PyResult<&'a [u8]> {
        match self.data[at].clone() {
            (Part::Fields, range) => encode_fields(&mut self.body, &args[range]),
            (_, range) => Ok(args[range.start]),
        }
    }

    fn value<'py>(&mut self, py: Python<'py>, args: &[&[u8]], at: usize) -> PyResult<Value<'py>> {
        let (part, range) = self.data[at].clone();
        let taken = &args[range];
        let ids = taken.iter().filter_map(|id| parse_id(id));
        Ok(match part {
            Part::Key | Part::Value | Part::Fields => PyBytes::new(py, self.bytes(args, at)?).into_any(),
            Part::Ids => Bound::new(py, Ids(ids.collect()))?.into_any(),
            Part::NewId => message_id(py, new_id(taken[0]).unwrap_or_default())?.into_any(),
            Part::Integer => integer(taken[0]).into_pyobject(py)?,
            Part::Min | Part::Max => {
                let (score, is_exclusive) = score_bound(taken[0]).unwrap_or_default();
                range_end(py, score, is_exclusive != (part == Part::Max))?
            }
            Part::Scored => PyTuple::new(py, scored(taken))?.into_any(),
            Part::Offsets => {
                PyTuple::new(py, ids.map(|id| message_id(py, id)).collect::<PyResult<Vec<_>>>()?)?.into_any()
            }
            _ => PyTuple::new(py, taken.iter().map(|arg| PyBytes::new(py, arg)))?.into_any(),
        })
    }

    fn values<'py>(&mut self, py: Python<'py>, args: &[&[u8]]) -> PyResult<Vec<Value<'py>>> {
        (0..self.data.len()).map(|at| self.value(py, args, at)).collect()
    }
}

/// Reads a canonical decimal.
fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-");
    let (magnitude, []) = number(digits.unwrap_or(text))? else { return None };
    let magnitude = i64::try_from(magnitude).ok()?;
    match digits {
        Some(_) => (magnitude > 0).then_some(-magnitude),
        None => Some(magnitude),
    }
}

/// Reads one end of a range of scores, and whether it is exclusive.
fn score_bound(text: &[u8]) -> Option<(f64, bool)> {
    let exclusive = text.strip_prefix(b"(");
    let score = match exclusive.unwrap_or(text) {
        b"-inf" => f64::NEG_INFINITY,
        b"+inf" | b"inf" => f64::INFINITY,
        digits => parse_score(digits)?,
    };
    Some((score, exclusive.is_some()))
}

/// `ms` or `ms-seq`, above 0-0.
fn new_id(text: &[u8]) -> Option<(u64, u64)> {
    let (ms, rest) = number(text)?;
    if rest.is_empty() { Some((ms, 0)) } else { parse_id(text) }.filter(|id| *id != (0, 0))
}

/// A number after a word is the value of an option. A wrong guess makes no template: see `Templates::learn`.
fn is_new_id(args: &[&[u8]], at: usize) -> bool {
    args[at] == b"*" || ((at == 0 || number(args[at - 1]).is_some()) && new_id(args[at]).is_some())
}

fn scored<'a>(args: &'a [&[u8]]) -> impl ExactSizeIterator<Item = (Option<f64>, &'a [u8])> {
    args.as_chunks().0.iter().map(|[score, member]| (parse_score(score), *member))
}

fn are_distinct(keys: &[&[u8]]) -> bool {
    keys.len() == 1 || keys.iter().collect::<HashSet<_>>().len() == keys.len()
}

pub fn list_of<'py>(py: Python<'py>, args: &[&[u8]]) -> PyResult<Bound<'py, PyList>> {
    PyList::new(py, args.iter().map(|arg| PyBytes::new(py, arg)))
}

fn with_first_fields<'py>(template: &Bound<'py, PyTuple>, first: &[Value<'py>]) -> PyResult<Bound<'py, PyTuple>> {
    let fields = template.iter().enumerate().map(|(at, field)| first.get(at).cloned().unwrap_or(field));
    Ok(named_tuple(&template.get_type(), PyTuple::new(template.py(), fields)?)?.cast_into()?)
}

/// A `Publish` holds its payload in a list, behind its kind.
pub fn publish<'py>(
    template: &Bound<'py, PyTuple>,
    channel: &Value<'py>,
    payloads: &Value<'py>,
) -> PyResult<Bound<'py, PyTuple>> {
    with_first_fields(template, &[channel.clone(), template.get_item(1)?, payloads.clone()])
}

pub enum Parsed<'py> {
    Command(Value<'py>),
    /// Only the template, because the payload may join the previous command.
    Publish(Bound<'py, PyTuple>),
}

struct Row {
    name: Vec<u8>,
    layout: Vec<Part>,
    /// By options. Embedded nodes on several threads share it, so it is never locked while Python code runs.
    templates: Mutex<BTreeMap<Vec<u8>, Py<PyTuple>>>,
}

#[pyclass(frozen, module = "riverbus._native")]
pub struct Templates {
    /// By the length of the name.
    rows: Vec<Vec<Row>>,
    parse: Py<PyAny>,
    publish: Py<PyType>,
    limits: Limits,
}

impl Templates {
    pub fn find<'py>(&self, py: Python<'py>, args: &[&[u8]], parts: &mut Parts) -> PyResult<Parsed<'py>> {
        let parse = || self.parse.bind(py).call1((list_of(py, args)?,));
        let row = args.first().and_then(|name| self.row(name));
        let Some(row) = row.filter(|row| parts.divide(&row.layout, args, &self.limits).is_some()) else {
            return parse().map(Parsed::Command);
        };
        let cached = row.templates.lock().unwrap().get(&parts.options).map(|template| template.bind(py).clone());
        Ok(match cached {
            Some(template) if self.is_publish(&template) => Parsed::Publish(template),
            Some(template) => Parsed::Command(self.fill(&template, &parts.values(py, args)?)?.into_any()),
            None => self.learn(row, parse()?.cast_into()?, args, parts)?,
        })
    }

    pub fn command<'py>(&self, py: Python<'py>, args: &[&[u8]], parts: &mut Parts) -> PyResult<Value<'py>> {
        match self.find(py, args, parts)? {
            Parsed::Command(command) => Ok(command),
            Parsed::Publish(template) => Ok(self.fill(&template, &parts.values(py, args)?)?.into_any()),
        }
    }

    fn row(&self, name: &[u8]) -> Option<&Row> {
        self.rows.get(name.len())?.iter().find(|row| row.name.eq_ignore_ascii_case(name))
    }

    /// Keeps the parser's result as a template, if it has the data where the layout says. An error has not.
    fn learn<'py>(
        &self,
        row: &Row,
        command: Bound<'py, PyTuple>,
        args: &[&[u8]],
        parts: &mut Parts,
    ) -> PyResult<Parsed<'py>> {
        let (py, values) = (command.py(), parts.values(command.py(), args)?);
        if parts.is_ambiguous(args) || self.fill(&command, &values)?.ne(&command)? {
            return Ok(Parsed::Command(command.into_any()));
        }
        let template = self.fill(&command, &vec![py.None().into_bound(py); values.len()])?;
        let mut templates = row.templates.lock().unwrap();
        if templates.len() >= self.limits.templates {
            templates.clear();
        }
        templates.insert(parts.options.clone(), template.clone().unbind());
        Ok(if self.is_publish(&template) { Parsed::Publish(template) } else { Parsed::Command(command.into_any()) })
    }

    fn is_publish(&self, template: &Bound<'_, PyTuple>) -> bool {
        template.get_type_ptr() == self.publish.as_ptr().cast()
    }

    fn fill<'py>(&self, template: &Bound<'py, PyTuple>, values: &[Value<'py>]) -> PyResult<Bound<'py, PyTuple>> {
        match values {
            [channel, payload] if self.is_publish(template) => {
                publish(template, channel, PyList::new(template.py(), [payload])?.as_any())
            }
            _ => with_first_fields(template, values),
        }
    }
}

#[pymethods]
impl Templates {
    #[new]
    fn new(layouts: Vec<(Vec<u8>, String)>, parse: Py<PyAny>, publish: Py<PyType>, limits: Limits) -> PyResult<Self> {
        let mut rows = Vec::new();
        for (name, layout) in layouts {
            let layout = layout.split_whitespace().map(part_of).collect::<PyResult<_>>()?;
            rows.resize_with(rows.len().max(name.len() + 1), Vec::new);
            rows[name.len()].push(Row { name, layout, templates: Mutex::default() });
        }
        Ok(Templates { rows, parse, publish, limits })
    }

    fn __call__<'py>(&self, args: &Bound<'py, PySequence>) -> PyResult<Value<'py>> {
        self.command(args.py(), &slices_of(&args.to_tuple()?)?, &mut Parts::default())
    }
}
