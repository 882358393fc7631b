//! One field, or one member, looked for by a local reader: the hot reads of collections.

use super::reader::PyReader;
use crate::convert::{bytes_of, value_object};
use crate::errors;
use protocol::{Fail, ASK_OWNER};
use pyo3::prelude::*;
use reads::collections::Collection;
use reads::local::{Local, Scratch};
use shm::layout::Kind;
use shm::reader::trees::ValidatedPages;
use shm::reader::Unread;
use shm::tree::Torn;
use std::cell::Cell;

thread_local! {
    /// A read takes it out, because a finalizer may begin another read meanwhile.
    static SCRATCH: Cell<Option<Box<Scratch>>> = const { Cell::new(None) };
}

impl PyReader {
    /// Run a read, and turn its failure into an exception.
    #[inline]
    pub(super) fn read_locally<T>(&self, py: Python, read: impl FnOnce(&mut Local) -> Result<T, Fail>) -> PyResult<T> {
        let mut scratch = SCRATCH.try_with(Cell::take).ok().flatten().unwrap_or_default();
        let mut local = Local::new(self, &mut scratch);
        let result = read(&mut local);
        let failed = local.failed;
        scratch.trim();
        // It fails only while the thread ends.
        let _ = SCRATCH.try_with(|kept| kept.set(Some(scratch)));
        match (failed, result) {
            (Some(unread), _) => Err(errors::unread(unread)),
            (None, Err(fail)) if fail.code == ASK_OWNER => Err(errors::unread(Unread::Busy)),
            (None, result) => result.map_err(|fail| errors::fail(py, fail)),
        }
    }

    /// What `find` makes of a name in a collection of this kind.
    #[inline]
    fn look<T>(
        &self,
        py: Python,
        (key, name): (&Bound<PyAny>, &Bound<PyAny>),
        kind: Kind,
        find: impl Fn(Collection<'_, '_, ValidatedPages<'_>>, &[u8]) -> Result<T, Torn>,
    ) -> PyResult<T> {
        let look = |key: &[u8], name: &[u8]| self.read_locally(py, |local| local.find(key, kind, |found| find(found, name)));
        bytes_of(key, |key| bytes_of(name, |name| look(key, name)))??
    }

    #[inline]
    pub(super) fn find_field<'py>(
        &self,
        py: Python<'py>,
        key: &Bound<'py, PyAny>,
        field: &Bound<'py, PyAny>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let object = |value: &[u8]| value_object(py, value, self.decode);
        self.look(py, (key, field), Kind::Hash, |mut hash, field| hash.field(field, object))?.transpose()
    }

    #[inline]
    pub(super) fn find_member(&self, py: Python, key: &Bound<PyAny>, member: &Bound<PyAny>) -> PyResult<bool> {
        self.look(py, (key, member), Kind::Set, |mut set, member| set.has_member(member))
    }

    #[inline]
    pub(super) fn find_score(&self, py: Python, key: &Bound<PyAny>, member: &Bound<PyAny>) -> PyResult<Option<f64>> {
        self.look(py, (key, member), Kind::Zset, |mut zset, member| zset.score(member))
    }
}
