//! `Signer`: the signatures of pickles. To load a pickle is to run code, so its writer has to be known.
//!
//! ```text
//! HMAC-SHA-256 of | length of the key's name (8) | name | envelope, with zeros for its check and seal | payload |
//! ```
//! The name is signed so that a value cannot be moved to another key.

use hmac::digest::CtOutput;
use hmac::{Hmac, KeyInit, Mac};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyMemoryView, PySlice};
use sha2::Sha256;
use shm::envelope::{self, SEAL_BYTES};
use smallvec::SmallVec;

/// OpenSSL hashes longer payloads. A call of it costs microseconds, but it releases the GIL, and it is faster than the
/// crate on processors without SHA instructions.
const SHORT_BYTES_MAX: usize = 4 << 10;
/// The opcode PROTO. An object with views begins with another byte.
const PICKLE_START: u8 = 0x80;

type Keyed = Hmac<Sha256>;
type Secret = (Py<PyBytes>, Keyed);

#[pyclass(name = "Signer", module = "shmcache._engine", frozen)]
pub struct PySigner {
    /// The newest first.
    secrets: Vec<Secret>,
    long_hmac: Py<PyAny>,
}

impl PySigner {
    /// `head` is the envelope, which ends with a seal.
    fn hmac(&self, (secret, keyed): &Secret, name: &[u8], head: &[u8], payload: &Bound<PyAny>) -> PyResult<CtOutput<Keyed>> {
        let (py, length, mut start) = (payload.py(), (name.len() as u64).to_le_bytes(), SmallVec::<u8, 256>::new());
        for part in [
            &length,
            name,
            &head[..6],
            &[0; 2],
            &head[8..head.len() - SEAL_BYTES],
            &[0; SEAL_BYTES],
        ] {
            start.extend_from_slice_copy(part);
        }
        let is_buffer = payload.is_exact_instance_of::<PyBytes>() || payload.is_exact_instance_of::<PyMemoryView>();
        if !is_buffer || payload.len()? > SHORT_BYTES_MAX {
            let digest: [u8; SEAL_BYTES] = self
                .long_hmac
                .bind(py)
                .call1((secret, &start[..], payload, head.len()))?
                .extract()?;
            return Ok(CtOutput::new(digest.into()));
        }
        let bytes = match payload.cast_exact::<PyBytes>() {
            Ok(bytes) => bytes.clone(),
            Err(_) => payload.call_method0(pyo3::intern!(py, "tobytes"))?.cast_into()?,
        };
        Ok(keyed.clone().chain_update(start).chain_update(bytes.as_bytes()).finalize())
    }
}

#[pymethods]
impl PySigner {
    #[new]
    fn new(secrets: Vec<Bound<PyBytes>>, long_hmac: Py<PyAny>) -> PySigner {
        let keyed = |secret: &[u8]| Keyed::new_from_slice(secret).expect("HMAC takes a key of any length");
        let secrets = secrets
            .iter()
            .map(|secret| (secret.clone().unbind(), keyed(secret.as_bytes())))
            .collect();
        PySigner { secrets, long_hmac }
    }

    fn seal(&self, name: &[u8], head: &[u8], payload: &Bound<PyAny>) -> PyResult<[u8; SEAL_BYTES]> {
        Ok(self.hmac(&self.secrets[0], name, head, payload)?.into_bytes().into())
    }

    fn is_sealed(&self, name: &[u8], head: &[u8], payload: &Bound<PyAny>) -> PyResult<bool> {
        let Some(&seal) = head.get(8..).and_then(<[u8]>::last_chunk::<SEAL_BYTES>) else {
            return Ok(false);
        };
        for secret in &self.secrets {
            // `CtOutput` compares in constant time.
            if self.hmac(secret, name, head, payload)? == CtOutput::new(seal.into()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The attributes of a `Codec` (`cache/encoding/values.py`) that the fetcher uses.
#[derive(FromPyObject)]
pub struct Codec {
    /// Decodes large values, arrays, tables and objects with views.
    pub decode: Py<PyAny>,
    signer: Py<PySigner>,
    is_private: Py<PyAny>,
}

impl Codec {
    /// Decodes a value whose payload begins `at`. `data` is a private copy, and `stored` the object that holds it, if any.
    /// None: the value is a pickle from an unknown writer.
    #[inline(never)]
    pub fn load<'py>(
        &self,
        py: Python<'py>,
        name: &[u8],
        kind: u8,
        data: &[u8],
        at: usize,
        stored: Option<&Bound<'py, PyBytes>>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        static PICKLE: PyOnceLock<Py<PyModule>> = PyOnceLock::new();
        if kind != envelope::PICKLE || data.get(at) != Some(&PICKLE_START) {
            let stored = stored.cloned().unwrap_or_else(|| PyBytes::new(py, data));
            return self.decode.bind(py).call1((name, stored)).map(Some);
        }
        let payload = match stored.filter(|_| data.len() - at > SHORT_BYTES_MAX) {
            Some(stored) => PyMemoryView::from(stored)?.get_item(PySlice::new(py, at as isize, isize::MAX, 1))?,
            None => PyBytes::new(py, &data[at..]).into_any(),
        };
        let is_trusted = match self.signer.get() {
            signer if signer.secrets.is_empty() => self.is_private.bind(py).call0()?.is_truthy()?,
            signer => signer.is_sealed(name, &data[..at], &payload)?,
        };
        let pickle = PICKLE
            .get_or_try_init(py, || py.import("pickle").map(Bound::unbind))?
            .bind(py);
        is_trusted
            .then(|| pickle.call_method1(pyo3::intern!(py, "loads"), (payload,)))
            .transpose()
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add_class::<PySigner>()
}
