//! A worker's msgpack results as Python objects.

use crate::convert::value_object;
use protocol::results::{Results, Value};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyFloat, PyInt, PyList, PyString};

/// Of arrays and maps within each other.
const DEPTH_MAX: usize = 32;

/// Its methods return None at an error result, another extension type, or malformed bytes: `protocol/wire/codec.py` decodes those.
pub struct Unpacker<'a, 'py> {
    py: Python<'py>,
    rest: Results<'a>,
    /// Data become str.
    decode: bool,
}

impl<'a, 'py> Unpacker<'a, 'py> {
    /// For a reply that must have so many results.
    #[inline]
    pub fn new(py: Python<'py>, payload: &'a [u8], results: usize, decode: bool) -> Option<Self> {
        let mut rest = Results(payload);
        (rest.array().ok()? == results).then_some(Unpacker { py, rest, decode })
    }

    #[inline]
    pub fn result(&mut self) -> Option<Bound<'py, PyAny>> {
        self.value(0)
    }

    fn value(&mut self, depth: usize) -> Option<Bound<'py, PyAny>> {
        let py = self.py;
        Some(match self.rest.value().ok()? {
            Value::Nil => py.None().into_bound(py),
            Value::Bool(is_true) => PyBool::new(py, is_true).to_owned().into_any(),
            Value::Int(number) => PyInt::new(py, number).into_any(),
            Value::Float(number) => PyFloat::new(py, number).into_any(),
            Value::Bytes(data) => value_object(py, data, self.decode).ok()?,
            Value::Status(text) => PyString::new(py, text).into_any(),
            Value::Array(length) if depth < DEPTH_MAX => {
                let items: Option<Vec<_>> = (0..length).map(|_| self.value(depth + 1)).collect();
                PyList::new(py, items?).ok()?.into_any()
            }
            Value::Map(length) if depth < DEPTH_MAX => {
                let map = PyDict::new(py);
                for _ in 0..length {
                    map.set_item(self.value(depth + 1)?, self.value(depth + 1)?).ok()?;
                }
                map.into_any()
            }
            _ => return None,
        })
    }
}
