//! `Survey`, and the list of attached processes.

use super::reader::PyReader;
use crate::convert::borrow_fd;
use crate::errors::{self, EngineError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use shm::hints::Hints;
use shm::layout::Kind;
use shm::parts::CollectionId;
use shm::reader::survey::{Survey, Tally, STRETCHES};

#[pyclass(name = "Survey", module = "shmcache._engine")]
struct PySurvey {
    reader: Py<PyReader>,
    survey: Survey,
}

/// Slot and id of a large collection.
type Pair = (u16, u64);

fn type_name(code: u8) -> &'static str {
    Kind::from_code(code).map_or("none", Kind::name)
}

fn sums(tally: &Tally) -> [&[u64]; 4] {
    [&tally.keys, &tally.bytes, &tally.ttl_bytes, &tally.idle_bytes]
}

#[pymethods]
impl PySurvey {
    #[new]
    fn new(reader: Py<PyReader>, globs: Vec<Vec<u8>>, largest: usize) -> PySurvey {
        PySurvey {
            reader,
            survey: Survey::new(globs, largest),
        }
    }

    fn begin_shard(&mut self, py: Python, shard: usize, step: u64) -> PyResult<()> {
        let (shard, survey) = (self.reader.get().shard(shard)?, &mut self.survey);
        py.detach(|| survey.begin_shard(shard, step));
        Ok(())
    }

    fn begin_stretch(&mut self, stretch: usize, ticks_ms: Vec<u64>) {
        self.survey.begin_stretch(stretch, ticks_ms);
    }

    fn walk(&mut self, py: Python, shard: usize, first: u64, last: u64) -> PyResult<(Option<u64>, Vec<Pair>)> {
        let (shard, survey) = (self.reader.get().shard(shard)?, &mut self.survey);
        let pairs = |ids: Vec<CollectionId>| ids.iter().map(|each| (each.slot, each.id)).collect();
        py.detach(|| Ok((survey.walk(shard, first, last)?, pairs(survey.settle()))))
            .map_err(errors::unread)
    }

    fn name(&mut self, shard: usize, ids: Vec<Pair>, keys: Vec<Option<Bound<PyBytes>>>) -> PyResult<()> {
        let shard = self.reader.get().shard(shard)?;
        for ((slot, id), key) in ids.into_iter().zip(keys) {
            self.survey.name(shard, CollectionId { slot, id }, key.as_ref().map(|key| key.as_bytes()));
        }
        Ok(())
    }

    fn give_up(&mut self) {
        self.survey.give_up();
    }

    fn take_collections(&mut self, most: usize) -> Vec<(Pair, Vec<u8>, &'static str, u64)> {
        let taken = self.survey.take_collections(most).into_iter();
        taken
            .map(|(each, known)| ((each.slot, each.id), known.key, type_name(known.kind), known.bytes))
            .collect()
    }

    fn finish<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        self.survey.groups.shapes.merge();
        let (survey, groups, found) = (&self.survey, &self.survey.groups, PyDict::new(py));
        let shapes = groups
            .shapes
            .tallies
            .iter()
            .map(|(shape, tally)| (shape[0], &shape[1..], sums(tally)));
        let matched = groups
            .matched
            .iter()
            .map(|(&(database, glob), tally)| (database, glob, sums(tally)));
        let largest = survey
            .largest
            .iter()
            .map(|one| (&one.key[..], type_name(one.kind), one.bytes, one.elements));
        found.set_item("shapes", shapes.collect::<Vec<_>>())?;
        found.set_item("matched", matched.collect::<Vec<_>>())?;
        found.set_item("largest", largest.collect::<Vec<_>>())?;
        found.set_item("others", sums(&groups.shapes.others))?;
        found.set_item("unnamed", sums(&survey.unnamed))?;
        found.set_item("dead_bytes", groups.dead_bytes)?;
        found.set_item("entries", survey.entries)?;
        Ok(found)
    }
}

#[pyfunction]
fn attached_clients(hints_fd: i32) -> PyResult<Vec<(u64, u64, u64, u64)>> {
    let fd = borrow_fd(&hints_fd)?;
    Ok(Hints::attach(fd, 0).map_err(EngineError::new_err)?.attached(fd))
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("SURVEY_STRETCHES", STRETCHES)?;
    classes!(module, PySurvey)?;
    functions!(module, attached_clients)
}
