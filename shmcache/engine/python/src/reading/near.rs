//! `NearTable`: a hit of the near cache in one call. `cache/near.py` decides what the table holds.

use crate::interrupts::keep_interrupt;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyInt, PyString};
use shm::clock::boot_us;
use shm::envelope::{self, Fingerprint};
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

struct Entry {
    value: Py<PyAny>,
    /// `value` is a function that makes each caller's own value.
    is_factory: bool,
    fingerprint: Option<Fingerprint>,
    until_us: u64,
    is_used: bool,
}

#[derive(Default)]
struct Table {
    entries: HashMap<Box<[u8]>, Entry>,
    trusted_until_us: u64,
    hits: u64,
}

#[pyclass(name = "NearTable", module = "shmcache._engine", frozen)]
pub struct PyNearTable {
    /// No Python code runs while it is locked, so a fork never finds it locked.
    table: Mutex<Table>,
    unsure: Py<PyAny>,
}

fn micros(seconds: f64) -> u64 {
    (seconds * 1e6) as u64
}

impl PyNearTable {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    fn find<'py>(&self, key: &Bound<'py, PyAny>, expected: Option<&Fingerprint>) -> Option<(Bound<'py, PyAny>, bool)> {
        let mut digits = itoa::Buffer::new();
        let name = if let Ok(text) = key.cast::<PyString>() {
            text.to_str().ok()?.as_bytes()
        } else if let Ok(bytes) = key.cast::<PyBytes>() {
            bytes.as_bytes()
        } else {
            digits.format(key.cast_exact::<PyInt>().ok()?.extract::<i64>().ok()?).as_bytes()
        };
        let table = &mut *self.table();
        let entry = table.entries.get_mut(name)?;
        let matches = envelope::matches(entry.fingerprint.as_ref(), expected);
        if boot_us() >= entry.until_us.min(table.trusted_until_us) || !matches {
            return None;
        }
        entry.is_used = true;
        table.hits += 1;
        Some((entry.value.bind(key.py()).clone(), entry.is_factory))
    }

    #[inline]
    fn value<'py>(&self, py: Python<'py>, found: Option<(Bound<'py, PyAny>, bool)>) -> PyResult<Bound<'py, PyAny>> {
        match found {
            Some((value, false)) => return Ok(value),
            Some((factory, true)) => match factory.call0() {
                // The read from the server meets the error again, and reports it.
                Err(error) => {
                    keep_interrupt(py, error)?;
                    self.table().hits -= 1;
                }
                made => return made,
            },
            None => {}
        }
        Ok(self.unsure.bind(py).clone())
    }
}

#[pymethods]
impl PyNearTable {
    #[new]
    fn new(unsure: Py<PyAny>) -> PyNearTable {
        let table = Mutex::default();
        PyNearTable { table, unsure }
    }

    #[pyo3(signature = (key, _load = None, /))]
    fn fetch<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, _load: Option<&Bound<PyAny>>) -> PyResult<Bound<'py, PyAny>> {
        self.value(py, self.find(key, None))
    }

    #[pyo3(signature = (key, fingerprint, _load = None, /))]
    fn fetch_matching<'py>(&self, py: Python<'py>, key: &Bound<'py, PyAny>, fingerprint: &[u8], _load: Option<&Bound<PyAny>>) -> PyResult<Bound<'py, PyAny>> {
        self.value(py, self.find(key, Some(fingerprint.try_into()?)))
    }

    fn put(&self, key: &[u8], value: Py<PyAny>, is_factory: bool, until: f64, fingerprint: Option<Fingerprint>) {
        let entry = Entry {
            value,
            is_factory,
            fingerprint,
            until_us: micros(until),
            is_used: false,
        };
        let _freed_unlocked = self.table().entries.insert(key.into(), entry);
    }

    fn remove(&self, key: &[u8]) {
        let _freed_unlocked = self.table().entries.remove(key);
    }

    fn clear(&self) {
        let _freed_unlocked = std::mem::take(&mut self.table().entries);
    }

    fn take_used(&self, key: &[u8]) -> bool {
        let mut table = self.table();
        table.entries.get_mut(key).is_some_and(|entry| std::mem::take(&mut entry.is_used))
    }

    fn trust(&self, until: f64) {
        self.table().trusted_until_us = micros(until);
    }

    #[getter]
    fn hits(&self) -> u64 {
        self.table().hits
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_class::<PyNearTable>()
}
