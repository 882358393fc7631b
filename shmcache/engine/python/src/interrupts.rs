//! Recognizes exceptions that a signal handler raised.
//!
//! Python runs a handler inside whatever code is executing, also inside `str(5)` or a decoder that a native call uses.
//! Code that recovers from errors must let such an exception through: the signal is not delivered a second time.

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::{PyInt, PyTuple};

/// `inspect.CO_VARARGS`
const HAS_VARARGS: u32 = 4;

/// Passes on an interrupt, and drops any other error.
#[cold]
pub fn keep_interrupt(py: Python, error: PyErr) -> PyResult<()> {
    let error = error.into_value(py).into_bound(py).into_any();
    if is_interrupt(&error)? {
        return Err(PyErr::from_value(error));
    }
    Ok(())
}

#[pyfunction]
#[pyo3(signature = (error, /))]
fn is_interrupt(error: &Bound<PyAny>) -> PyResult<bool> {
    if !error.is_instance_of::<PyException>() {
        return Ok(true);
    }
    let mut traceback = error.getattr("__traceback__")?;
    if traceback.is_none() {
        return Ok(false);
    }
    let handlers = handler_codes(error.py())?;
    while !traceback.is_none() {
        let frame = traceback.getattr("tb_frame")?;
        let code = frame.getattr("f_code")?;
        if handlers.iter().any(|handler| handler.is(&code)) || has_handler_arguments(&frame, &code)? {
            return Ok(true);
        }
        traceback = traceback.getattr("tb_next")?;
    }
    Ok(false)
}

/// The code objects of the functions and methods that are installed as handlers.
fn handler_codes(py: Python<'_>) -> PyResult<Vec<Bound<'_, PyAny>>> {
    let signals = py.import("_signal")?;
    let handler_of = signals.getattr("getsignal")?;
    let mut codes = Vec::new();
    for number in 1..signals.getattr("NSIG")?.extract::<i32>()? {
        codes.extend(handler_of.call1((number,))?.getattr_opt("__code__")?);
    }
    Ok(codes)
}

/// Whether a function got a number and the frame that it interrupted. This finds partials, callable objects, and
/// handlers that have uninstalled themselves.
fn has_handler_arguments(frame: &Bound<PyAny>, code: &Bound<PyAny>) -> PyResult<bool> {
    let (caller, locals) = (frame.getattr("f_back")?, frame.getattr("f_locals")?);
    if caller.is_none() {
        return Ok(false);
    }
    let names = code.getattr("co_varnames")?;
    let value_at = |index: usize| locals.get_item(names.get_item(index).ok()?).ok();
    let positional: usize = code.getattr("co_argcount")?.extract()?;
    let mut arguments: Vec<_> = (0..positional).filter_map(value_at).collect();
    if code.getattr("co_flags")?.extract::<u32>()? & HAS_VARARGS != 0 {
        let named_only: usize = code.getattr("co_kwonlyargcount")?.extract()?;
        let rest = value_at(positional + named_only).and_then(|rest| rest.cast_into::<PyTuple>().ok());
        arguments.extend(rest.into_iter().flatten());
    }
    Ok(arguments
        .windows(2)
        .any(|pair| pair[0].is_instance_of::<PyInt>() && pair[1].is(&caller)))
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    functions!(module, is_interrupt)
}
