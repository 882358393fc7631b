//! `Rights`: the ACL matcher.

use protocol::acl::{Denial, Rights};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

#[pyclass(name = "Rights", module = "shmcache._engine", frozen)]
struct PyRights(Rights);

#[pymethods]
impl PyRights {
    #[new]
    fn new(packed: &[u8]) -> PyResult<PyRights> {
        let rights = Rights::unpack(packed).map(PyRights);
        rights.ok_or_else(|| PyValueError::new_err("the user's permissions cannot be read"))
    }

    fn denial(&self, args: Vec<PyBackedBytes>) -> Option<(&'static str, Vec<u8>)> {
        let args: Vec<&[u8]> = args.iter().map(|arg| &**arg).collect();
        Some(match self.0.denial(&args)? {
            Denial::Command(name) => ("command", name.into()),
            Denial::Key(key) => ("key", key),
            Denial::Channel(name) => ("channel", name),
        })
    }

    fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.0.allows_channel(name, is_pattern)
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_class::<PyRights>()
}
