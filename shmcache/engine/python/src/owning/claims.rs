//! A worker's place on the board of claims, and its counts as a coordinator.

use crate::convert::borrow_fd;
use crate::owning::owner::PyOwner;
use pyo3::prelude::*;
use shm::claims::{Board, ROW_BYTES};
use shm::memory::SharedMap;
use std::path::PathBuf;

#[pyfunction]
fn join_board(owner: &mut PyOwner, fd: i32, bells: Vec<PathBuf>, stays_awake: bool) -> PyResult<()> {
    let (owner, workers) = (owner.parts()?.0, bells.len() as u16);
    let words = SharedMap::new(borrow_fd(&fd)?, ROW_BYTES * u64::from(workers))?;
    owner.join_board(Board::join(words, owner.own_shard(), workers), bells, stays_awake);
    Ok(())
}

#[pyfunction]
fn leave_board(owner: &mut PyOwner) -> PyResult<bool> {
    Ok(owner.parts()?.0.leave_board())
}

#[pyfunction]
fn cross_counts(owner: &mut PyOwner) -> PyResult<[(&'static str, u64); 5]> {
    let counts = owner.parts()?.0.cross_counts();
    Ok([
        ("cross_transactions", counts.transactions),
        ("cross_round_trips", counts.round_trips),
        ("cross_locks", counts.locks),
        ("cross_second_prepares", counts.second_prepares),
        ("cross_claim_waits", counts.claim_waits),
    ])
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("CLAIM_ROW_BYTES", ROW_BYTES)?;
    functions!(module, join_board, leave_board, cross_counts)
}
