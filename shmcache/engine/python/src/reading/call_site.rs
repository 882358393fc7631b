//! `CallSite`: a hit of a memoized function in one call, from its arguments to its result.

use super::fetcher::PyFetcher;
use super::key_plan::{append_located, text_of, Name, PyKeyPlan};
use pyo3::gc::{PyTraverseError, PyVisit};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyList, PySet, PyTuple, PyType};

static CELL: PyOnceLock<Py<PyType>> = PyOnceLock::new();

/// A call that is no plain hit.
#[pyclass(name = "Miss", module = "shmcache._engine", frozen, get_all)]
pub struct PyMiss {
    /// The key, the fingerprint, and MISSING or UNSURE. None if the site is outdated.
    found: Option<Py<PyTuple>>,
}

#[pyclass(name = "CallSite", module = "shmcache._engine", frozen)]
pub struct PyCallSite {
    /// A `KeyPlan`, or any other locator.
    #[pyo3(get)]
    locate: Py<PyAny>,
    /// The function's row in the table of functions.
    row: Py<PyAny>,
    /// MISSING and UNSURE.
    markers: [Py<PyAny>; 2],
    /// Those of the `Watch` of the variables that the fingerprint depends on.
    bindings: Py<PyList>,
    /// Returns true if the locator is outdated for another reason.
    probe: Option<Py<PyAny>>,
}

/// Visits the objects that a holder refers to, until `visit` returns false. Returns whether it never did.
fn each_content<'py>(holder: &Bound<'py, PyAny>, mut visit: impl FnMut(Bound<'py, PyAny>) -> bool) -> PyResult<bool> {
    let py = holder.py();
    if holder.is_exact_instance(CELL.import(py, "types", "CellType")?) {
        // An empty cell raises an error.
        Ok(holder.getattr(intern!(py, "cell_contents")).map_or(true, visit))
    } else if let Ok(list) = holder.cast_exact::<PyList>() {
        Ok(list.iter().all(visit))
    } else if let Ok(dict) = holder.cast_exact::<PyDict>() {
        Ok(dict.iter().all(|(key, value)| visit(key) && visit(value)))
    } else if let Ok(set) = holder.cast_exact::<PySet>() {
        Ok(set.iter().all(visit))
    } else {
        let attributes = holder.getattr(intern!(py, "__dict__"))?;
        Ok(attributes
            .cast::<PyDict>()?
            .iter()
            .all(|(key, value)| visit(key) && visit(value)))
    }
}

#[pyfunction]
fn contents_of<'py>(holder: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyTuple>> {
    let mut contents = Vec::new();
    each_content(holder, |one| {
        contents.push(one);
        true
    })?;
    PyTuple::new(holder.py(), contents)
}

/// The forms of a binding are described in `cache/fingerprints/watches.py`.
#[pyfunction]
fn are_bound(bindings: &Bound<PyList>) -> PyResult<bool> {
    for binding in bindings.iter() {
        let binding = binding.cast_exact::<PyTuple>()?;
        let (holder, second) = (binding.get_borrowed_item(0)?, binding.get_borrowed_item(1)?);
        let is_same = if binding.len() == 4 {
            let (old, absent) = (binding.get_borrowed_item(2)?, binding.get_borrowed_item(3)?);
            match holder.cast_exact::<PyDict>() {
                Ok(variables) => variables.get_item(second)?.as_ref().unwrap_or(&absent).is(old),
                Err(_) => holder.call_method1(intern!(holder.py(), "get"), (second, absent))?.is(old),
            }
        } else if let Ok(contents) = second.cast_exact::<PyTuple>() {
            let mut rest = contents.iter_borrowed();
            each_content(&holder, |one| rest.next().is_some_and(|old| old.is(&one)))? && rest.next().is_none()
        } else {
            holder.len()? == second.extract::<usize>()?
        };
        if !is_same {
            return Ok(false);
        }
    }
    Ok(true)
}

#[pymethods]
impl PyCallSite {
    #[new]
    fn new(locate: Py<PyAny>, row: Py<PyAny>, markers: [Py<PyAny>; 2], bindings: Py<PyList>, probe: Option<Py<PyAny>>) -> Self {
        PyCallSite {
            locate,
            row,
            markers,
            bindings,
            probe,
        }
    }

    #[inline]
    fn is_outdated(&self, py: Python) -> PyResult<bool> {
        if !are_bound(self.bindings.bind(py))? {
            return Ok(true);
        }
        self.probe
            .as_ref()
            .map_or(Ok(false), |probe| probe.bind(py).call0()?.is_truthy())
    }

    /// `source` is a `Fetcher`, or a function like its `fetch_matching`.
    #[pyo3(signature = (source, args, kwargs, is_checked = true, /))]
    fn fetch<'py>(
        &self,
        source: &Bound<'py, PyAny>,
        args: &Bound<'py, PyTuple>,
        kwargs: &Bound<'py, PyDict>,
        is_checked: bool,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, mut name) = (source.py(), Name::new());
        if is_checked && self.is_outdated(py)? {
            return Ok(Bound::new(py, PyMiss { found: None })?.into_any());
        }
        let (locate, row, fetcher) = (self.locate.bind(py), self.row.bind(py), source.cast_exact::<PyFetcher>().ok());
        let prefix = fetcher.map_or(&[][..], |fetcher| fetcher.get().prefix());
        name.extend_from_slice_copy(prefix);
        let fingerprint: Bound<PyBytes> = match locate.cast_exact::<PyKeyPlan>() {
            Ok(plan) => plan.get().locate(args, kwargs, &mut name)?,
            Err(_) => append_located(locate.call(args, Some(kwargs))?, &mut name)?,
        };
        let key = || text_of(py, &name[prefix.len()..]);
        let value = match fetcher {
            Some(fetcher) => fetcher.get().fetch_named(&name, fingerprint.as_bytes(), row)?,
            None => source.call1((key()?, &fingerprint, row))?,
        };
        if !self.markers.iter().any(|marker| value.is(marker)) {
            return Ok(value);
        }
        let found = Some(PyTuple::new(py, [key()?, fingerprint.into_any(), value])?.unbind());
        Ok(Bound::new(py, PyMiss { found })?.into_any())
    }

    fn __traverse__(&self, visit: PyVisit) -> Result<(), PyTraverseError> {
        visit.call(&self.locate)?;
        visit.call(&self.bindings)?;
        visit.call(self.probe.as_ref())
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyKeyPlan, PyCallSite, PyMiss)?;
    functions!(module, are_bound, contents_of)
}
