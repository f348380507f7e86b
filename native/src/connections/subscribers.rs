//! The Python class `Subscribers`: those of one channel or pattern, grouped by protocol, in order of subscription.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyString};
use pyo3::{PyTraverseError, PyVisit, intern};

use super::connection::Connection;

pub struct Group {
    pub encoder: Py<PyAny>,
    /// The connections are its keys: an ordered set that takes no more memory than one of our own would.
    pub members: Py<PyDict>,
}

#[pyclass(module = "riverbus._native")]
pub struct Subscribers {
    pub groups: Vec<Group>,
    #[pyo3(get)]
    pub space: Py<PyString>,
    #[pyo3(get)]
    pub pattern: Option<Py<PyBytes>>,
    /// Its messages carry their ids.
    pub is_bus: bool,
    #[pyo3(get)]
    pub count: usize,
    #[pyo3(get, set)]
    pub fed: usize,
}

impl Subscribers {
    /// The connection's encoder, and the position of the group whose encoder has the same `key`.
    fn group_of<'py>(&self, connection: &Bound<'py, Connection>) -> PyResult<(Bound<'py, PyAny>, Option<usize>)> {
        let (py, key) = (connection.py(), intern!(connection.py(), "key"));
        let encoder = connection.getattr(intern!(py, "encoder"))?;
        for (at, group) in self.groups.iter().enumerate() {
            if group.encoder.is(&encoder) || group.encoder.bind(py).getattr(key)?.eq(encoder.getattr(key)?)? {
                return Ok((encoder, Some(at)));
            }
        }
        Ok((encoder, None))
    }
}

#[pymethods]
impl Subscribers {
    #[new]
    fn new(space: Bound<'_, PyString>, pattern: Option<Py<PyBytes>>) -> Self {
        Subscribers { groups: Vec::new(), is_bus: space == "bus", space: space.unbind(), pattern, count: 0, fed: 0 }
    }

    fn add(this: &Bound<'_, Self>, connection: &Bound<'_, Connection>) -> PyResult<()> {
        let (py, (encoder, at)) = (this.py(), this.borrow().group_of(connection)?);
        let members = at.map_or_else(|| PyDict::new(py), |at| this.borrow().groups[at].members.bind(py).clone());
        if members.contains(connection)? {
            return Err(PyValueError::new_err("it is subscribed already"));
        }
        members.set_item(connection, py.None())?;
        let mut subscribers = this.borrow_mut();
        subscribers.count += 1;
        if at.is_none() {
            subscribers.groups.reserve_exact(1);
            subscribers.groups.push(Group { encoder: encoder.unbind(), members: members.unbind() });
        }
        Ok(())
    }

    fn remove(this: &Bound<'_, Self>, connection: &Bound<'_, Connection>) -> PyResult<()> {
        let at = this.borrow().group_of(connection)?.1.ok_or_else(|| PyValueError::new_err("it is not subscribed"))?;
        let members = this.borrow().groups[at].members.bind(this.py()).clone();
        members.del_item(connection)?;
        let mut subscribers = this.borrow_mut();
        subscribers.count -= 1;
        if members.is_empty() {
            subscribers.groups.remove(at);
        }
        Ok(())
    }

    fn members<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let all = PyList::empty(py);
        for group in &self.groups {
            all.as_sequence().in_place_concat(group.members.bind(py).keys().as_sequence())?;
        }
        Ok(all)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.groups.iter().try_for_each(|group| visit.call(&group.encoder).and_then(|()| visit.call(&group.members)))
    }

    fn __clear__(&mut self) {
        self.groups.clear();
    }
}
