//! `LinePool`: a client's idle lines, shared by its threads and by `Dispatcher`.

use crate::lines::PyLine;
use pyo3::prelude::*;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Lines to one worker that are in no call. None: closed, what is given is dropped.
#[pyclass(name = "LinePool", module = "shmcache._engine", frozen, weakref)]
pub struct PyLinePool(Mutex<Option<Vec<Py<PyLine>>>>);

impl PyLinePool {
    /// Never held while anything of Python runs, so neither a finalizer nor a signal's handler can wait for itself.
    fn free(&self) -> MutexGuard<'_, Option<Vec<Py<PyLine>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[pymethods]
impl PyLinePool {
    #[new]
    fn new() -> PyLinePool {
        PyLinePool(Mutex::new(Some(Vec::new())))
    }

    pub fn take(&self) -> Option<Py<PyLine>> {
        self.free().as_mut()?.pop()
    }

    pub fn give(&self, py: Python, line: Py<PyLine>) {
        if let Ok(mut idle) = line.try_borrow_mut(py) {
            idle.line.release_frames();
        }
        // Dropped behind the lock, if it is.
        let _closed = match &mut *self.free() {
            Some(lines) => {
                lines.push(line);
                None
            }
            None => Some(line),
        };
    }

    fn close_one(&self, py: Python) -> bool {
        let may_close = |line: &Py<PyLine>| line.try_borrow(py).is_ok_and(|line| !line.line.may_hold_leases());
        // Dropped after the lock is released.
        let line = self
            .free()
            .as_mut()
            .and_then(|lines| Some(lines.remove(lines.iter().position(may_close)?)));
        line.is_some()
    }

    fn close(&self) {
        let _lines = self.free().take();
    }
}
