//! `has_shared_parts`: finds values that msgpack would expand, before `shmcache.Cache` packs them.

use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyDict, PyFrozenSet, PyList, PySet, PyString, PyTuple};
use std::collections::HashSet;
use std::ops::ControlFlow::{self, Break, Continue};

/// Below the nesting limit of every supported msgpack version. A tuple or set takes two levels there.
const DEPTH_MAX: usize = 500;
/// Repeated strings and tuples may add this much to a value, or as much as the value itself has.
const REPEATED_BYTES_MAX: usize = 64 << 10;
/// Shorter strings, such as the keys of rows, are not tracked.
const TRACKED_STRING_LENGTH_MIN: usize = 32;

struct Walk<'a, 'py> {
    array_type: &'a Bound<'py, PyAny>,
    root: usize,
    seen: HashSet<usize>,
    unique_bytes: usize,
    repeated_bytes: usize,
}

impl<'py> Walk<'_, 'py> {
    fn was_seen(&mut self, item: &Bound<'py, PyAny>, depth: usize) -> bool {
        let address = item.as_ptr() as usize;
        // The item's container holds one reference and the walk another: with two, nothing else leads here.
        depth > 0 && (address == self.root || (references(item) > 2 && !self.seen.insert(address)))
    }

    fn count(&mut self, bytes: usize, is_repeat: bool) -> ControlFlow<()> {
        if !is_repeat {
            self.unique_bytes += bytes;
            return Continue(());
        }
        self.repeated_bytes += bytes;
        stop_if(self.repeated_bytes > self.unique_bytes.max(REPEATED_BYTES_MAX))
    }

    fn string(&mut self, item: &Bound<'py, PyAny>, depth: usize, is_repeat: bool) -> ControlFlow<()> {
        let length = item.len().unwrap_or(0);
        let is_repeat = is_repeat || (length >= TRACKED_STRING_LENGTH_MIN && self.was_seen(item, depth));
        self.count(1 + length, is_repeat)
    }

    fn mutable(&mut self, item: &Bound<'py, PyAny>, depth: usize, is_repeat: bool) -> ControlFlow<()> {
        stop_if(is_repeat || depth > DEPTH_MAX || self.was_seen(item, depth))
    }

    /// Counts a tuple or frozenset, and returns whether its items are repeats.
    fn immutable(&mut self, item: &Bound<'py, PyAny>, depth: usize, is_repeat: bool) -> ControlFlow<(), bool> {
        stop_if(depth > DEPTH_MAX)?;
        let is_repeat = is_repeat || self.was_seen(item, depth);
        self.count(4, is_repeat)?;
        Continue(is_repeat)
    }

    /// `is_repeat`: the item is inside a tuple that the walk has visited before.
    fn visit(&mut self, item: &Bound<'py, PyAny>, depth: usize, is_repeat: bool) -> ControlFlow<()> {
        if item.is_exact_instance_of::<PyString>() || item.is_exact_instance_of::<PyBytes>() {
            self.string(item, depth, is_repeat)
        } else if let Ok(dict) = item.cast_exact::<PyDict>() {
            self.mutable(item, depth, is_repeat)?;
            for (key, value) in dict {
                self.visit(&key, depth + 1, false)?;
                self.visit(&value, depth + 1, false)?;
            }
            Continue(())
        } else if let Ok(list) = item.cast_exact::<PyList>() {
            self.mutable(item, depth, is_repeat)?;
            list.iter().try_for_each(|one| self.visit(&one, depth + 1, false))
        } else if let Ok(tuple) = item.cast_exact::<PyTuple>() {
            let is_repeat = self.immutable(item, depth, is_repeat)?;
            tuple.iter().try_for_each(|one| self.visit(&one, depth + 2, is_repeat))
        } else if let Ok(set) = item.cast_exact::<PySet>() {
            self.mutable(item, depth, is_repeat)?;
            set.iter().try_for_each(|one| self.visit(&one, depth + 2, false))
        } else if let Ok(set) = item.cast_exact::<PyFrozenSet>() {
            let is_repeat = self.immutable(item, depth, is_repeat)?;
            set.iter().try_for_each(|one| self.visit(&one, depth + 2, is_repeat))
        } else if item.get_type_ptr().cast() == self.array_type.as_ptr() || item.is_exact_instance_of::<PyByteArray>() {
            self.mutable(item, depth, is_repeat)
        } else {
            self.count(4, is_repeat)
        }
    }
}

#[allow(deprecated)] // Its replacement is unsafe, and under the interpreter's lock the count is exact.
fn references(item: &Bound<PyAny>) -> isize {
    item.get_refcnt()
}

fn stop_if(condition: bool) -> ControlFlow<()> {
    if condition {
        Break(())
    } else {
        Continue(())
    }
}

/// No Python code runs during the walk, so no container changes.
#[pyfunction]
fn has_shared_parts<'py>(value: &Bound<'py, PyAny>, array_type: &Bound<'py, PyAny>) -> bool {
    let mut walk = Walk {
        array_type,
        root: value.as_ptr() as usize,
        seen: HashSet::new(),
        unique_bytes: 0,
        repeated_bytes: 0,
    };
    walk.visit(value, 0, false).is_break()
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(has_shared_parts, module)?)
}
