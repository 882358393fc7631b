//! `Permit`: a redis-py connection's local reads, with the code of libshmcache.

use ::permits::session::{local_spec, Session};
use protocol::number::parse_int;
use protocol::table::COMMANDS;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyFloat, PyFrozenSet, PyInt, PyList, PyString, PyTuple};
use pyo3::IntoPyObjectExt;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::sync::Mutex;

/// The buffer for replies keeps up to this much memory.
const KEPT_BYTES: usize = 64 << 10;

#[pyclass(name = "Permit", module = "shmcache._engine", frozen)]
struct PyPermit {
    /// Building a reply can run a finalizer that reads again, or that lets another thread do so. That read is sent.
    state: Mutex<(Session, Vec<u8>)>,
    /// redis-py's `Encoder`; None if it uses strict UTF-8.
    encoder: Option<Py<PyAny>>,
}

impl PyPermit {
    /// None for all that redis-py may encode differently or refuse.
    fn word<'a>(&self, arg: &'a Bound<PyAny>) -> Option<Cow<'a, [u8]>> {
        if let Ok(text) = arg.cast::<PyString>() {
            let utf8 = text.to_str().ok()?.as_bytes();
            // With hiredis, redis-py sends UTF-8 whatever its encoding is.
            if let Some(encoder) = &self.encoder {
                let encoded = encoder.bind(arg.py()).call_method1("encode", (text,)).ok()?;
                encoded.cast::<PyBytes>().ok().filter(|encoded| encoded.as_bytes() == utf8)?;
            }
            Some(utf8.into())
        } else if let Ok(bytes) = arg.cast::<PyBytes>() {
            Some(bytes.as_bytes().into())
        } else if arg.is_exact_instance_of::<PyInt>() || arg.is_exact_instance_of::<PyFloat>() {
            Some(arg.repr().ok()?.to_str().ok()?.as_bytes().to_vec().into())
        } else {
            None
        }
    }

    fn text<'py>(&self, py: Python<'py>, data: &[u8], decodes: bool) -> Option<Bound<'py, PyAny>> {
        match &self.encoder {
            _ if !decodes => Some(PyBytes::new(py, data).into_any()),
            None => Some(PyString::new(py, std::str::from_utf8(data).ok()?).into_any()),
            Some(encoder) => encoder.bind(py).call_method1("decode", (PyBytes::new(py, data),)).ok(),
        }
    }

    /// The value at the start of a reply, as redis-py's parsers return it.
    fn value<'py>(&self, py: Python<'py>, reply: &mut &[u8], decodes: bool) -> Option<Bound<'py, PyAny>> {
        let end = reply.iter().position(|&byte| byte == b'\r')?;
        let (mark, line) = reply.split_off(..end + 2)?[..end].split_first()?;
        match (mark, parse_int(line)) {
            (b'_', _) | (b'$' | b'*', Some(-1)) => Some(py.None().into_bound(py)),
            (b'$', Some(length)) => self.text(py, &reply.split_off(..length as usize + 2)?[..length as usize], decodes),
            (b':', Some(number)) => number.into_bound_py_any(py).ok(),
            (b'+', _) => self.text(py, line, decodes),
            (b',', _) => std::str::from_utf8(line)
                .ok()?
                .parse::<f64>()
                .ok()?
                .into_bound_py_any(py)
                .ok(),
            (b'*' | b'~', Some(length)) => {
                let items = (0..length).map(|_| self.value(py, reply, decodes));
                Some(PyList::new(py, items.collect::<Option<SmallVec<_, 16>>>()?).ok()?.into_any())
            }
            (b'%', Some(length)) => {
                let map = PyDict::new(py);
                for _ in 0..length {
                    map.set_item(self.value(py, reply, decodes)?, self.value(py, reply, decodes)?)
                        .ok()?;
                }
                Some(map.into_any())
            }
            _ => None,
        }
    }

    fn try_read<'py>(&self, args: &Bound<'py, PyTuple>, decodes: bool) -> Option<Bound<'py, PyAny>> {
        let (session, reply) = &mut *self.state.try_lock().ok()?;
        let objects: SmallVec<_, 12> = args.iter().collect();
        let words = objects
            .iter()
            .map(|arg| self.word(arg))
            .collect::<Option<SmallVec<_, 12>>>()?;
        let words: SmallVec<&[u8], 12> = words.iter().map(|word| &**word).collect();
        let is_local = session.read(local_spec(words.first()?)?, &words, None, reply);
        let value = is_local.then(|| self.value(args.py(), &mut &reply[..], decodes));
        reply.clear();
        reply.shrink_to(KEPT_BYTES);
        value?
    }
}

#[pymethods]
impl PyPermit {
    #[new]
    fn new(line: &[u8], encoder: Option<Py<PyAny>>) -> PyPermit {
        let mut session = Session::default();
        let _ = session.attach(line);
        PyPermit {
            state: Mutex::new((session, Vec::new())),
            encoder,
        }
    }

    #[pyo3(signature = (args, decodes, /))]
    fn read<'py>(&self, args: &Bound<'py, PyTuple>, decodes: bool) -> Bound<'py, PyAny> {
        let py = args.py();
        self.try_read(args, decodes)
            .unwrap_or_else(|| py.NotImplemented().into_bound(py))
    }

    fn stats(&self) -> (u64, u64, &'static str) {
        let stats = self.state.try_lock().map(|state| state.0.stats).unwrap_or_default();
        let reason = stats.reason.and_then(|reason| reason.text().to_str().ok());
        (stats.local, stats.sent, reason.unwrap_or_default())
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    let local = COMMANDS.iter().filter(|spec| reads::instance::is_local(spec));
    module.add("LOCAL_READS", PyFrozenSet::new(module.py(), local.map(|spec| spec.name))?)?;
    module.add("READER_VERSION", ::permits::READER_VERSION)?;
    module.add_class::<PyPermit>()
}
