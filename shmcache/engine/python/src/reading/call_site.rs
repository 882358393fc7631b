//! `CallSite`: a hit of a memoized function in one call, from its arguments to its result.

use super::fetcher::PyFetcher;
use super::key_plan::{append_located, text_of, Name, PyKeyPlan};
use pyo3::gc::{PyTraverseError, PyVisit};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyTuple};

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
    /// A `Watch` of the variables that the fingerprint depends on, and what stands for a variable without a value.
    watch: Option<(Py<PyAny>, Py<PyAny>)>,
    /// Returns true if the locator is outdated for another reason.
    probe: Option<Py<PyAny>>,
}

/// Whether each variable of a `Watch` still has its object.
#[pyfunction]
fn are_bound(bindings: &Bound<PyList>, absent: &Bound<PyAny>) -> PyResult<bool> {
    for binding in bindings.iter() {
        let (variables, name, old): (Bound<PyAny>, Bound<PyAny>, Bound<PyAny>) = binding.extract()?;
        let present = match variables.cast_exact::<PyDict>() {
            Ok(variables) => variables.get_item(&name)?.unwrap_or_else(|| absent.clone()),
            Err(_) => variables.call_method1(intern!(name.py(), "get"), (&name, absent))?,
        };
        if !present.is(&old) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[pymethods]
impl PyCallSite {
    #[new]
    fn new(
        locate: Py<PyAny>,
        row: Py<PyAny>,
        markers: [Py<PyAny>; 2],
        watch: Option<(Py<PyAny>, Py<PyAny>)>,
        probe: Option<Py<PyAny>>,
    ) -> Self {
        PyCallSite {
            locate,
            row,
            markers,
            watch,
            probe,
        }
    }

    #[inline]
    fn is_outdated(&self, py: Python) -> PyResult<bool> {
        if let Some((watch, absent)) = &self.watch
            && !are_bound(watch.bind(py).getattr(intern!(py, "bindings"))?.cast()?, absent.bind(py))?
        {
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
        visit.call(self.watch.as_ref().map(|(watch, _)| watch))
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyKeyPlan, PyCallSite, PyMiss)?;
    functions!(module, are_bound)
}
