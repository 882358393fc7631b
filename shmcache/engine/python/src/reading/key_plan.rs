//! `KeyPlan`: the key and the fingerprint of a memoized call (`cache/locators.py`). It spells simple values itself, and calls
//! Python for the others.

use pyo3::exceptions::PyValueError;
use pyo3::gc::{PyTraverseError, PyVisit};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyFrozenSet, PyInt, PyString, PyTuple, PyType};
use smallvec::SmallVec;

/// A key after its cache's prefix.
pub type Name = SmallVec<u8, 128>;
type Values<'py> = SmallVec<Bound<'py, PyAny>, 6>;

/// A function's parameters.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Parameters {
    /// None if there is `*args` or `**kwargs`.
    names: Option<Vec<Py<PyString>>>,
    positional: usize,
    positional_only: usize,
    defaults: Py<PyDict>,
    /// Takes any call, and returns a value for each parameter or raises Python's TypeError.
    bind: Py<PyAny>,
}

#[derive(FromPyObject)]
struct Field(
    /// The text before it.
    Vec<u8>,
    /// Its parameter.
    usize,
    /// Follows the rest of its name, such as `.id`.
    Option<Py<PyAny>>,
    /// Makes its text.
    Py<PyAny>,
    /// Whether that is `format` without a specification.
    bool,
);

#[derive(FromPyObject)]
enum Spelling {
    /// `name` and the `repr` of the tuple of all arguments.
    #[pyo3(from_item_all)]
    Arguments {
        name: Vec<u8>,
        fingerprint: Py<PyBytes>,
        characters_max: usize,
        /// Whether the `repr` of a value, whose type is not simple, tells all of it.
        is_spelled: Py<PyAny>,
        /// Takes the arguments if they are not all spelled, or too long.
        locate: Py<PyAny>,
    },
    /// A format string. Each field's type and length count for the fingerprint.
    #[pyo3(from_item_all)]
    Pattern {
        fields: Vec<Field>,
        end: Vec<u8>,
        is_method: bool,
        /// Stands in for the type of a value that is not simple. It takes the value and its text.
        detail: Py<PyAny>,
        /// Makes the fingerprint from the details.
        refined: Py<PyAny>,
    },
}

#[pyclass(name = "KeyPlan", module = "shmcache._engine", frozen)]
pub struct PyKeyPlan {
    parameters: Parameters,
    simple: Py<PyFrozenSet>,
    spelling: Spelling,
}

/// Append a str, which may have lone surrogates.
pub fn append_text(text: &Bound<PyAny>, name: &mut Name) -> PyResult<()> {
    match text.cast::<PyString>()?.to_str() {
        Ok(text) => name.extend_from_slice_copy(text.as_bytes()),
        Err(_) => name.extend_from_slice_copy(text.call_method1("encode", ("utf-8", "surrogatepass"))?.extract()?),
    }
    Ok(())
}

/// The reverse of `append_text`.
pub fn text_of<'py>(py: Python<'py>, bytes: &[u8]) -> PyResult<Bound<'py, PyAny>> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(PyString::new(py, text).into_any()),
        Err(_) => PyBytes::new(py, bytes).call_method1("decode", ("utf-8", "surrogatepass")),
    }
}

/// Append the key of a locator's result, and return the fingerprint.
pub fn append_located<'py>(located: Bound<'py, PyAny>, name: &mut Name) -> PyResult<Bound<'py, PyBytes>> {
    let (key, fingerprint): (Bound<PyAny>, _) = located.extract()?;
    append_text(&key, name).map(|()| fingerprint)
}

fn characters_in(text: &[u8]) -> usize {
    text.iter().filter(|&&byte| byte & 0xc0 != 0x80).count()
}

/// Append an int of up to 64 bits, whose `repr` and `format` are the same. False for any other value.
#[inline]
fn append_int(value: &Bound<PyAny>, name: &mut Name) -> bool {
    let number = value
        .cast_exact::<PyInt>()
        .ok()
        .and_then(|number| number.extract::<i64>().ok());
    number
        .inspect(|&number| name.extend_from_slice_copy(itoa::Buffer::new().format(number).as_bytes()))
        .is_some()
}

/// Append the `repr` of a str that needs no escapes. False for any other value.
#[inline]
fn append_quoted(value: &Bound<PyAny>, name: &mut Name) -> bool {
    let is_plain = |text: &&str| {
        text.bytes()
            .all(|byte| matches!(byte, b' '..=b'~') && byte != b'\'' && byte != b'\\')
    };
    let Some(text) = value
        .cast_exact::<PyString>()
        .ok()
        .and_then(|text| text.to_str().ok())
        .filter(is_plain)
    else {
        return false;
    };
    name.push(b'\'');
    name.extend_from_slice_copy(text.as_bytes());
    name.push(b'\'');
    true
}

impl Parameters {
    /// False if Python has to bind the call.
    #[inline]
    fn bind_usual<'py>(
        &self,
        args: &Bound<'py, PyTuple>,
        kwargs: &Bound<'py, PyDict>,
        values: &mut Values<'py>,
    ) -> PyResult<bool> {
        let (py, mut unused) = (args.py(), kwargs.len());
        let Some(names) = self.names.as_ref().filter(|_| args.len() <= self.positional) else {
            return Ok(false);
        };
        for value in args.iter() {
            values.push(value);
        }
        for (at, name) in names.iter().enumerate().skip(args.len()) {
            let given = if unused > 0 && at >= self.positional_only {
                kwargs.get_item(name.bind(py))?
            } else {
                None
            };
            unused -= usize::from(given.is_some());
            match if given.is_some() {
                given
            } else {
                self.defaults.bind(py).get_item(name.bind(py))?
            } {
                Some(value) => values.push(value),
                None => return Ok(false),
            }
        }
        Ok(unused == 0)
    }
}

impl PyKeyPlan {
    /// Append the key of a call, and return its fingerprint.
    #[inline]
    pub fn locate<'py>(
        &self,
        args: &Bound<'py, PyTuple>,
        kwargs: &Bound<'py, PyDict>,
        key: &mut Name,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let (py, mut values) = (args.py(), Values::new());
        if !self.parameters.bind_usual(args, kwargs, &mut values)? {
            values = self
                .parameters
                .bind
                .bind(py)
                .call(args, Some(kwargs))?
                .cast_into::<PyTuple>()?
                .iter()
                .collect();
        }
        match &self.spelling {
            Spelling::Arguments {
                name,
                fingerprint,
                characters_max,
                is_spelled,
                locate,
            } => {
                let start = key.len();
                key.extend_from_slice_copy(name);
                if self.append_tuple(&values, *characters_max, is_spelled.bind(py), key)? {
                    return Ok(fingerprint.bind(py).clone());
                }
                key.truncate(start);
                append_located(locate.bind(py).call1((PyTuple::new(py, values)?,))?, key)
            }
            Spelling::Pattern {
                fields,
                end,
                is_method,
                detail,
                refined,
            } => {
                let mut details = Values::new();
                // Two subclasses may each have an object with the same id.
                details.extend(
                    values
                        .first()
                        .filter(|_| *is_method)
                        .map(|first| match first.is_instance_of::<PyType>() {
                            true => first.clone(),
                            false => first.get_type().into_any(),
                        }),
                );
                for (number, field) in fields.iter().enumerate() {
                    key.extend_from_slice_copy(&field.0);
                    let start = key.len();
                    details.push(self.append_field(field, &values[field.1], detail.bind(py), key)?);
                    details.extend((number > 0).then(|| PyInt::new(py, characters_in(&key[start..])).into_any()));
                }
                key.extend_from_slice_copy(end);
                Ok(refined.bind(py).call1(PyTuple::new(py, details)?)?.cast_into()?)
            }
        }
    }

    fn is_simple(&self, value: &Bound<PyAny>) -> PyResult<bool> {
        self.simple.bind(value.py()).contains(value.get_type())
    }

    /// Append the `repr` of the tuple of these values. False if a value is not spelled, or the text is too long.
    #[inline]
    fn append_tuple(&self, values: &Values, characters_max: usize, is_spelled: &Bound<PyAny>, key: &mut Name) -> PyResult<bool> {
        let start = key.len();
        key.push(b'(');
        for (at, value) in values.iter().enumerate() {
            key.extend_from_slice_copy(if at > 0 { b", " } else { b"" });
            if append_int(value, key) {
                continue;
            }
            // A long value is not copied just to find that out.
            let is_text = value.is_exact_instance_of::<PyString>() || value.is_exact_instance_of::<PyBytes>();
            if is_text && value.len()? > characters_max {
                return Ok(false);
            }
            if !append_quoted(value, key) {
                if !self.is_simple(value)? && !is_spelled.call1((value,))?.is_truthy()? {
                    return Ok(false);
                }
                match value.repr() {
                    // Python limits the number of decimal digits.
                    Err(error) if error.is_instance_of::<PyValueError>(value.py()) => return Ok(false),
                    text => append_text(text?.as_any(), key)?,
                }
            }
        }
        key.extend_from_slice_copy(if values.len() == 1 { b",)" } else { b")" });
        Ok(key.len() - start <= characters_max || characters_in(&key[start..]) <= characters_max)
    }

    /// Append a field of a pattern, and return its detail for the fingerprint.
    fn append_field<'py>(
        &self,
        field: &Field,
        argument: &Bound<'py, PyAny>,
        detail: &Bound<'py, PyAny>,
        key: &mut Name,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, Field(_, _, getter, formatter, is_plain)) = (argument.py(), field);
        let value = getter
            .as_ref()
            .map_or_else(|| Ok(argument.clone()), |getter| getter.bind(py).call1((argument,)))?;
        if *is_plain && append_int(&value, key) {
            return Ok(value.get_type().into_any());
        }
        let text = match *is_plain && value.is_exact_instance_of::<PyString>() {
            true => value.clone(),
            false => formatter.bind(py).call1((&value,))?,
        };
        append_text(&text, key)?;
        match self.is_simple(&value)? {
            true => Ok(value.get_type().into_any()),
            false => detail.call1((value, text)),
        }
    }
}

#[pymethods]
impl PyKeyPlan {
    #[new]
    fn new(parameters: Parameters, simple: Py<PyFrozenSet>, spelling: Spelling) -> PyKeyPlan {
        PyKeyPlan {
            parameters,
            simple,
            spelling,
        }
    }

    #[pyo3(signature = (*args, **kwargs))]
    fn __call__<'py>(
        &self,
        args: &Bound<'py, PyTuple>,
        kwargs: Option<Bound<'py, PyDict>>,
    ) -> PyResult<(Bound<'py, PyAny>, Bound<'py, PyBytes>)> {
        let mut key = Name::new();
        let fingerprint = self.locate(args, &kwargs.unwrap_or_else(|| PyDict::new(args.py())), &mut key)?;
        Ok((text_of(args.py(), &key)?, fingerprint))
    }

    /// A default value may refer to the memoized function, and so to this plan.
    fn __traverse__(&self, visit: PyVisit) -> Result<(), PyTraverseError> {
        visit.call(&self.parameters.defaults)?;
        visit.call(&self.parameters.bind)?;
        match &self.spelling {
            Spelling::Arguments { locate, .. } => visit.call(locate),
            Spelling::Pattern { detail, .. } => visit.call(detail),
        }
    }
}
