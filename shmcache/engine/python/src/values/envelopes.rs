//! Envelopes of cached values (`envelope.rs`), and values without one.

use protocol::number::parse_int;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyInt, PyString, PyTuple};
use shm::envelope::{self, Envelope, Fingerprint, Shape, SEAL_BYTES};

pyo3::import_exception!(shmcache.errors, DataError);

/// Keys of tags, each with its generation.
pub type Generations = Vec<(PyBackedBytes, PyBackedBytes)>;

/// An int, else a str, else bytes.
#[pyfunction]
pub fn plain_value<'py>(py: Python<'py>, data: &[u8]) -> Bound<'py, PyAny> {
    match parse_int(data) {
        Some(number) => PyInt::new(py, number).into_any(),
        None => PyString::from_bytes(py, data).map_or_else(|_| PyBytes::new(py, data).into_any(), Bound::into_any),
    }
}

#[pyfunction]
fn read_envelope<'py>(py: Python<'py>, data: &[u8]) -> PyResult<Option<Bound<'py, PyTuple>>> {
    let Some((found, length)) = Envelope::read(data) else {
        return Ok(None);
    };
    let shape = found.shape.map(|shape| (shape.dtype, shape.is_fortran, shape.dimensions.to_vec()));
    let fields = (found.kind, found.fresh_until_ms, found.tags.to_vec(), shape, found.seal, found.fingerprint);
    (fields, length).into_pyobject(py).map(Some)
}

#[pyfunction]
pub fn write_envelope(
    kind: u8,
    fresh_until_ms: u64,
    tags: Generations,
    shape: Option<(String, bool, Vec<u64>)>,
    seal: Option<[u8; SEAL_BYTES]>,
    fingerprint: Option<Fingerprint>,
) -> PyResult<Vec<u8>> {
    let too_long = || DataError::new_err("the tags are too long with the cache's prefix: use fewer or shorter ones");
    let tags = tags.iter().map(|(key, generation)| Some((&key[..], generation[..].try_into().ok()?)));
    let envelope = Envelope {
        kind,
        fresh_until_ms,
        tags: tags.collect::<Option<_>>().ok_or_else(too_long)?,
        shape: shape.as_ref().map(|(dtype, is_fortran, dimensions)| Shape {
            dtype,
            is_fortran: *is_fortran,
            dimensions: dimensions[..].into(),
        }),
        seal: seal.as_ref(),
        fingerprint: fingerprint.as_ref(),
    };
    envelope.write().ok_or_else(too_long)
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("VALUE_BYTES", envelope::BYTES)?;
    module.add("VALUE_TEXT", envelope::TEXT)?;
    module.add("VALUE_MSGPACK", envelope::MSGPACK)?;
    module.add("VALUE_ARRAY", envelope::ARRAY)?;
    module.add("VALUE_ARROW", envelope::ARROW)?;
    module.add("VALUE_PICKLE", envelope::PICKLE)?;
    module.add("MAX_ENVELOPE_BYTES", envelope::BYTES_MAX)?;
    module.add("MAX_DIMENSIONS", envelope::DIMENSIONS_MAX)?;
    functions!(module, plain_value, read_envelope, write_envelope)
}
