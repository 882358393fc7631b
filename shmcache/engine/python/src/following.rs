//! `CommandStream` and `Batches`, for `shmcache import --follow` (`protocol::following`).

use crate::convert::slot_table;
use crate::errors::{self, EngineError};
use protocol::decode::Decoder;
use protocol::following::{Batches, CommandStream, Rules, Stop};
use protocol::plan::SlotMap;
use protocol::results::error_code;
use protocol::{resolve, table};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use smallvec::SmallVec;
use std::collections::HashMap;

#[pyclass(name = "Batches", module = "shmcache._engine")]
struct PyBatches(Batches);

/// Set, shard, slot, flags, payload.
type Frame<'py> = (usize, u16, u16, u8, Bound<'py, PyBytes>);
type Command<'py> = (u64, Vec<Bound<'py, PyBytes>>);

#[pymethods]
impl PyBatches {
    #[new]
    fn new(set_of: &[u8], sets: Vec<(Bound<PyBytes>, usize)>, frame_bytes: usize) -> PyResult<PyBatches> {
        let set_of = slot_table(set_of, sets.len())?;
        let maps = sets
            .iter()
            .map(|(slots, shards)| Ok(SlotMap::new(slot_table(slots.as_bytes(), *shards)?, *shards)));
        Ok(PyBatches(Batches::new(set_of, maps.collect::<PyResult<_>>()?, frame_bytes)))
    }

    #[getter]
    fn is_full(&self) -> bool {
        self.0.is_full()
    }

    fn add(&mut self, py: Python, commands: Vec<Vec<Bound<PyBytes>>>) -> PyResult<bool> {
        self.0.begin();
        for words in &commands {
            let args: SmallVec<&[u8], 8> = words.iter().map(|word| word.as_bytes()).collect();
            self.0.push(0, resolve(&args).map_err(|fail| errors::fail(py, fail))?, &args);
        }
        Ok(self.0.end())
    }

    fn take_wave<'py>(&mut self, py: Python<'py>) -> Vec<Frame<'py>> {
        let frames = self.0.take_wave().into_iter();
        frames
            .map(|frame| {
                (
                    frame.set,
                    frame.shard,
                    frame.slot,
                    frame.flags,
                    PyBytes::new(py, &frame.payload),
                )
            })
            .collect()
    }
}

#[pyclass(name = "CommandStream", module = "shmcache._engine")]
struct PyCommandStream(CommandStream);

#[pymethods]
impl PyCommandStream {
    #[new]
    fn new(offset: u64, database: u64, ignored: Vec<Vec<u8>>, rewritten: HashMap<Vec<u8>, Vec<Vec<u8>>>) -> PyCommandStream {
        // The caller gets all commands that the table lacks anyway.
        let rewritten = rewritten
            .into_iter()
            .filter_map(|(name, words)| Some((table::find(&name)?, words)))
            .collect();
        PyCommandStream(CommandStream::new(Rules { ignored, rewritten }, offset, database))
    }

    #[getter]
    fn offset(&self) -> u64 {
        self.0.offset
    }

    #[getter]
    fn database(&self) -> u64 {
        self.0.database
    }

    #[getter]
    fn pending(&self) -> usize {
        self.0.pending()
    }

    fn push(&mut self, data: &[u8]) {
        self.0.push(data);
    }

    fn read<'py>(
        &mut self,
        py: Python<'py>,
        mut batches: Option<PyRefMut<PyBatches>>,
        until: u64,
    ) -> PyResult<Option<Vec<Command<'py>>>> {
        let stop = self.0.read(batches.as_mut().map(|batches| &mut batches.0), until);
        let words = |words: Vec<Vec<u8>>| words.iter().map(|word| PyBytes::new(py, word)).collect();
        Ok(match stop.map_err(EngineError::new_err)? {
            Stop::Done => None,
            Stop::Full => Some(Vec::new()),
            Stop::Unit(commands) => Some(commands.into_iter().map(|(database, all)| (database, words(all))).collect()),
        })
    }
}

/// A malformed reply counts as one with an error.
#[pyfunction]
fn has_error(reply: &[u8]) -> bool {
    let mut results = Decoder { data: reply, at: 0 };
    let count = results.array();
    !count.is_ok_and(|count| (0..count).all(|_| results.value().is_ok_and(|result| error_code(result).is_none())))
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyBatches, PyCommandStream)?;
    functions!(module, has_error)
}
