//! Results as Python has them: for the methods of this package's clients. And results that the gateway has as objects, as
//! Redis clients have them. What each becomes its type says (`reply_types`).

use crate::convert::bytes_of;
use crate::keys::{spec_of, PyWords};
use protocol::reply::Sink;
use protocol::reply_types::Reply;
use protocol::resp::RespSink;
use protocol::table::Spec;
use pyo3::exceptions::{PyException, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyFloat, PyInt, PyList, PySet, PyString, PyTuple};
use smallvec::SmallVec;

#[derive(Clone, Copy, PartialEq, Eq)]
enum For {
    /// Data stay bytes.
    Client,
    /// They become str.
    DecodingClient,
}

/// A value of a type.
fn made<'py>(reply: &Reply, value: Bound<'py, PyAny>, to: For) -> PyResult<Bound<'py, PyAny>> {
    let py = value.py();
    match reply {
        Reply::Plain => return plain(value, to),
        Reply::Binary => return Ok(value),
        Reply::Differs(client, _) => return made(client, value, to),
        Reply::OrEmpty(_) if value.is_none() => return Ok(PyList::empty(py).into_any()),
        Reply::OrNil(one) | Reply::OrEmpty(one) => return made(one, value, to),
        Reply::Truth if !value.is_instance_of::<PyException>() => {
            return Ok(value.is_truthy()?.into_pyobject(py)?.to_owned().into_any())
        }
        Reply::Status(done) => {
            if let Ok(status) = value.cast_exact::<PyString>() {
                return Ok(if status.to_str()? == *done {
                    true.into_pyobject(py)?.to_owned().into_any()
                } else {
                    value
                });
            }
        }
        _ => {}
    }
    if let Ok(list) = value.cast_exact::<PyList>() {
        return array(reply, list, to);
    }
    if value.is_exact_instance_of::<PyBytes>() || value.is_exact_instance_of::<PyString>() {
        return match reply {
            Reply::Score | Reply::Place => Ok(py.get_type::<PyFloat>().call1((value,))?),
            Reply::Int | Reply::Cursor => Ok(py.get_type::<PyInt>().call1((value,))?),
            Reply::Text => plain(value, For::DecodingClient),
            _ => plain(value, to),
        };
    }
    Ok(value)
}

fn array<'py>(reply: &Reply, list: &Bound<'py, PyList>, to: For) -> PyResult<Bound<'py, PyAny>> {
    let py = list.py();
    if let Reply::Nth(at) = reply {
        return plain(list.get_item(*at)?, to);
    }
    let mut items = Vec::with_capacity(list.len());
    for (at, item) in list.iter().enumerate() {
        let one = match reply {
            Reply::Fields(_) if at % 2 == 1 => bytes_of(&list.get_item(at - 1)?, |name| reply.element(at, name))?,
            Reply::Fields(_) => &Reply::Text,
            _ => reply.element(at, b""),
        };
        items.push(made(one, item, to)?);
    }
    let pairs = || items.as_chunks::<2>().0.iter().map(|pair| (&pair[0], &pair[1]));
    let dict = PyDict::new(py);
    match reply {
        Reply::Map | Reply::Fields(_) | Reply::Pairs(_) if items.len() % 2 == 1 => {
            return Err(PyValueError::new_err("a name without a value"));
        }
        Reply::Map | Reply::Fields(_) => pairs().try_for_each(|(name, value)| dict.set_item(name, value))?,
        Reply::Keyed(_) => items
            .iter()
            .try_for_each(|row| dict.set_item(row.get_item(0)?, row.get_item(1)?))?,
        Reply::Record(names) => names
            .iter()
            .zip(&items)
            .try_for_each(|((name, _), value)| dict.set_item(name, value))?,
        Reply::Set => return Ok(PySet::new(py, &items)?.into_any()),
        Reply::Pairs(_) => {
            let pairs = pairs().map(|pair| pair.into_pyobject(py)).collect::<PyResult<Vec<_>>>()?;
            return Ok(PyList::new(py, pairs)?.into_any());
        }
        Reply::Tuple(_) | Reply::Place => return Ok(PyTuple::new(py, items)?.into_any()),
        _ => return Ok(PyList::new(py, items)?.into_any()),
    }
    Ok(dict.into_any())
}

/// A value of no type of its own; what scripts of this package's clients return may be any.
fn plain<'py>(value: Bound<'py, PyAny>, to: For) -> PyResult<Bound<'py, PyAny>> {
    let py = value.py();
    if to != For::DecodingClient {
        return Ok(value);
    }
    let all = |items: &Bound<'py, PyAny>| items.try_iter()?.map(|item| plain(item?, to)).collect::<PyResult<Vec<_>>>();
    if let Ok(data) = value.cast_exact::<PyBytes>() {
        return Ok(PyString::from_bytes(py, data.as_bytes())?.into_any());
    }
    if value.is_exact_instance_of::<PyList>() {
        return Ok(PyList::new(py, all(&value)?)?.into_any());
    }
    if let Ok(values) = value.cast_exact::<PyDict>() {
        let dict = PyDict::new(py);
        for (name, value) in values {
            dict.set_item(plain(name, to)?, plain(value, to)?)?;
        }
        return Ok(dict.into_any());
    }
    Ok(value)
}

/// A command's result as the client's method gives it.
#[inline]
pub fn result_of<'py>(
    spec: Option<&Spec>,
    args: &Bound<'py, PyAny>,
    value: Bound<'py, PyAny>,
    decode: bool,
) -> PyResult<Bound<'py, PyAny>> {
    let to = if decode { For::DecodingClient } else { For::Client };
    match spec.map_or(&Reply::Plain, |spec| spec.reply_to(&PyWords(args))) {
        Reply::Plain if !decode => match value.cast_exact::<PyString>() {
            // A status (TYPE) is data.
            Ok(status) => Ok(PyBytes::new(value.py(), status.to_str()?.as_bytes()).into_any()),
            Err(_) => Ok(value),
        },
        reply => made(reply, value, to),
    }
}

#[pyfunction]
fn finish<'py>(args: &Bound<'py, PyAny>, result: Bound<'py, PyAny>, decode: bool) -> PyResult<Bound<'py, PyAny>> {
    result_of(spec_of(args), args, result, decode)
}

#[pyfunction]
fn finish_all<'py>(commands: &Bound<'py, PyAny>, results: &Bound<'py, PyList>, decode: bool) -> PyResult<Bound<'py, PyList>> {
    // Most have one of a few names, which are the same objects.
    let mut known: SmallVec<(Bound<PyAny>, Option<&Spec>), 4> = SmallVec::new();
    let mut finished = Vec::with_capacity(results.len());
    for (args, result) in commands.try_iter()?.zip(results) {
        let args = args?;
        let name = args.get_item(0)?;
        let spec = match known.iter().find(|(other, _)| other.is(&name)) {
            Some((_, spec)) => *spec,
            None => {
                let spec = spec_of(&args);
                if known.len() == known.capacity() {
                    known.clear();
                }
                known.push((name, spec));
                spec
            }
        };
        finished.push(result_of(spec, &args, result, decode)?);
    }
    PyList::new(results.py(), finished)
}

#[pyfunction]
fn encode_reply<'py>(args: &Bound<'py, PyAny>, value: &Bound<'py, PyAny>, resp3: bool, typed: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
    let mut sink = RespSink::new(resp3, 0);
    if let Some(spec) = spec_of(args) {
        sink.expect(spec.reply_to(&PyWords(args)));
    }
    write(value, typed, &mut sink)?;
    Ok(PyBytes::new(args.py(), &sink.out))
}

fn write(value: &Bound<PyAny>, typed: &Bound<PyAny>, out: &mut RespSink) -> PyResult<()> {
    let elements = |items: &Bound<PyAny>, out: &mut RespSink| items.try_iter()?.try_for_each(|item| write(&item?, typed, out));
    if let Ok(data) = value.cast_exact::<PyBytes>() {
        out.bytes(data.as_bytes());
    } else if value.is_none() {
        out.nil();
    } else if let Some(number) = value.cast_exact::<PyInt>().ok().and_then(|number| number.extract().ok()) {
        out.int(number);
    } else if let Ok(status) = value.cast_exact::<PyString>() {
        out.status(status.to_str()?);
    } else if value.is_exact_instance_of::<PyList>() || value.is_exact_instance_of::<PyTuple>() {
        out.array(value.len()?);
        elements(value, out)?;
    } else {
        let (mark, content): (char, Bound<PyAny>) = typed.call1((value,))?.extract()?;
        match mark {
            '_' => out.nil_array(),
            '#' => out.boolean(content.extract()?),
            ',' => out.float(content.extract()?),
            '$' | '=' | '(' | '-' | ':' => bytes_of(&content, |text| out.marked(mark as u8, text))?,
            '|' if !out.resp3 => write(&content.get_item(content.len()? - 1)?, typed, out)?,
            _ => {
                out.aggregate(mark as u8, content.len()? / if matches!(mark, '%' | '|') { 2 } else { 1 });
                elements(&content, out)?;
            }
        }
    }
    Ok(())
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    functions!(module, finish, finish_all, encode_reply)
}
