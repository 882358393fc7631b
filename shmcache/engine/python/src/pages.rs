//! `Pages`: Python's only access to the bytes of a region. It exports no buffer, so `struct` and numpy cannot bypass it.

use crate::convert::borrow_fd;
use crate::errors::EngineError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PySlice};
use shm::layout::WORD;
use shm::memory::Pages;
use std::sync::Arc;

#[pyclass(name = "Pages", module = "shmcache._engine", frozen)]
pub struct PyPages(pub Arc<Pages>);

impl PyPages {
    fn check_range(&self, at: u64, bytes: u64) -> PyResult<()> {
        match at.checked_add(bytes).is_some_and(|end| end <= self.0.bytes()) {
            true => Ok(()),
            false => Err(EngineError::new_err(format!("{bytes} bytes at {at} are outside the region"))),
        }
    }

    fn check_word(&self, at: u64) -> PyResult<()> {
        match at.is_multiple_of(WORD) {
            true => self.check_range(at, WORD),
            false => Err(EngineError::new_err(format!("the word at {at} is not aligned"))),
        }
    }

    fn check_writable(&self) -> PyResult<()> {
        match self.0.is_writable() {
            true => Ok(()),
            false => Err(EngineError::new_err("the region is mapped read-only")),
        }
    }
}

#[pymethods]
impl PyPages {
    #[new]
    #[pyo3(signature = (fd, *, writable = false))]
    fn new(fd: i32, writable: bool) -> PyResult<PyPages> {
        let pages = Pages::map(borrow_fd(&fd)?, writable).map_err(|error| EngineError::new_err(error.to_string()))?;
        Ok(PyPages(Arc::new(pages)))
    }

    fn __len__(&self) -> usize {
        self.0.bytes() as usize
    }

    fn __getitem__<'py>(&self, py: Python<'py>, part: &Bound<'py, PySlice>) -> PyResult<Bound<'py, PyBytes>> {
        let part = part.indices(self.0.bytes() as isize)?;
        if part.step != 1 {
            return Err(EngineError::new_err("a slice of a region must have step 1"));
        }
        PyBytes::new_with(py, part.slicelength, |out| {
            self.0.read(part.start as u64, out);
            Ok(())
        })
    }

    fn load(&self, at: u64) -> PyResult<u64> {
        self.check_word(at)?;
        Ok(self.0.word(at))
    }

    fn load_column(&self, at: u64, step: u64, count: u64) -> PyResult<Vec<u64>> {
        (0..count)
            .map(|row| self.load(at.saturating_add(row.saturating_mul(step))))
            .collect()
    }

    fn store(&self, at: u64, value: u64) -> PyResult<()> {
        self.check_writable()?;
        self.check_word(at)?;
        self.0.store(at, value);
        Ok(())
    }

    fn write(&self, at: u64, data: &[u8]) -> PyResult<()> {
        self.check_writable()?;
        self.check_range(at, data.len() as u64)?;
        self.0.write(at, data);
        Ok(())
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_class::<PyPages>()
}
