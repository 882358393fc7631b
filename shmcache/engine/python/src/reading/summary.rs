//! `Summaries`: the statistics of all shards, added up from shared memory (`shm::log::summary`).

use super::reader::PyReader;
use crate::convert::borrow_fd;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict};
use shm::clock::now_ms;
use shm::layout::{header, log};
use shm::log::summary::{COUNTS, GAUGES, GENERATION, OF_SCRIPTS, OF_TICKS};
use shm::memory::{object_bytes, SharedMap};
use std::iter::zip;

/// The header of each shard's log.
#[pyclass(name = "Summaries", module = "shmcache._engine")]
#[derive(Default)]
pub struct PySummaries(Vec<SharedMap>);

fn add<const COUNT: usize>(totals: &mut [u64; COUNT], values: [u64; COUNT]) {
    zip(totals, values).for_each(|(total, value)| *total = total.wrapping_add(value));
}

#[pymethods]
impl PySummaries {
    #[new]
    fn new() -> PySummaries {
        PySummaries::default()
    }

    fn add_shard(&mut self, log_fd: i32) -> PyResult<()> {
        let fd = borrow_fd(&log_fd)?;
        if object_bytes(fd)? < log::RING_AT {
            return Err(std::io::Error::other("the log is not formatted yet").into());
        }
        self.0.push(SharedMap::fixed(fd, log::RING_AT)?);
        Ok(())
    }

    fn total<'py>(&self, py: Python<'py>, reader: &PyReader) -> PyResult<Option<Bound<'py, PyDict>>> {
        let (mut gauges, mut of_ticks, mut of_scripts, mut others) = ([0; 12], [0; 4], [0; 5], [0; 4]);
        let mut counts = [0; 2];
        let (mut ttl_ms, mut sampled, now_ms) = (0.0, 0.0, now_ms());
        for (shard, map) in zip(reader.shards.iter(), &self.0) {
            if GENERATION.load(map) != [shard.header(header::GENERATION)] {
                return Ok(None);
            }
            let (mut own, slow, local) = (GAUGES.load(map), OF_TICKS.load(map), shard.client_totals());
            let ([_, expires, .., hits, misses, _, _], [.., mean_deadline_ms]) = (&mut own, slow);
            (*hits, *misses) = (hits.wrapping_add(local.hits), misses.wrapping_add(local.misses));
            if mean_deadline_ms != 0 {
                ttl_ms += *expires as f64 * mean_deadline_ms.saturating_sub(now_ms) as f64;
                sampled += *expires as f64;
            }
            add(&mut gauges, own);
            add(&mut of_ticks, slow);
            add(&mut counts, COUNTS.load(map));
            let [bytes, head, seq] = [log::RING_BYTES, log::HEAD, log::HEAD_SEQ].map(|at| map.load(at));
            add(&mut others, [bytes, head, seq, shard.header(header::MEMORY_BYTES)]);
            zip(&mut of_scripts, OF_SCRIPTS.load(map)).for_each(|(most, value)| *most = value.max(*most));
        }
        let [_, expires, ..] = gauges;
        if expires > 0 && sampled == 0.0 {
            // No worker has ticked since the first key got a TTL.
            return Ok(None);
        }
        let (slow, names) = (
            zip(OF_TICKS.names, of_ticks),
            ["log_bytes", "log_head", "log_seq", "share_bytes"],
        );
        let total = zip(GAUGES.names, gauges)
            .chain(slow.clone().take(1))
            .chain(zip(names, others))
            .chain(zip(COUNTS.names, counts))
            .into_py_dict(py)?;
        total.set_item("worker", slow.skip(1).take(2).into_py_dict(py)?)?;
        total.set_item("scripts", zip(OF_SCRIPTS.names, of_scripts).into_py_dict(py)?)?;
        total.set_item("mean_ttl_ms", (ttl_ms / sampled.max(1.0)) as u64)?;
        Ok(Some(total))
    }
}
