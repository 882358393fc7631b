//! The other workers of an instance, as Python callbacks describe them to a coordinator.

use crate::convert::owned_fd;
use protocol::lines::Line;
use pyo3::prelude::*;
use shm::layout::header;
use shm::log::pacing::WatchedLog;
use shm::memory::ReaderMap;
use shm::reader::ShardReader;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use worker::cross::Workers;

pub struct PyWorkers {
    /// Returns the descriptors of a new channel's memory and wake-up socket, or None.
    pub open: Py<PyAny>,
    pub is_stopped: Option<Py<PyAny>>,
    /// Returns a new descriptor of a shard's log.
    pub open_log: Option<Py<PyAny>>,
    pub frame_bytes_max: usize,
}

impl Workers for PyWorkers {
    #[allow(unsafe_code)]
    fn open(&mut self, shard: u16) -> Option<Line> {
        Python::attach(|py| {
            let (memory, bell): (i32, i32) = self.open.call1(py, (shard,)).ok()?.extract::<Option<_>>(py).ok()??;
            // SAFETY: Python gives both descriptors away, as `_engine.pyi` requires.
            let (memory, bell) = unsafe { (owned_fd(memory), owned_fd(bell)) };
            Line::peer(memory.as_fd(), bell, self.frame_bytes_max).ok()
        })
    }

    fn is_stopped(&mut self, shard: u16) -> bool {
        let Some(ask) = &self.is_stopped else { return false };
        Python::attach(|py| ask.call1(py, (shard,)).and_then(|answer| answer.extract(py)).unwrap_or(false))
    }

    fn is_running(&mut self, shard: u16) -> bool {
        let ask = |py: Python| self.open.call_method1(py, "is_running", (shard,))?.is_truthy(py);
        Python::attach(ask).unwrap_or(true)
    }

    #[allow(unsafe_code)]
    fn watch_log(&mut self, shard: u16) -> Option<WatchedLog> {
        let open = self.open_log.as_ref()?;
        let fd: i32 = Python::attach(|py| open.call1(py, (shard,)).ok()?.extract(py).ok())?;
        // SAFETY: Python gives the descriptor away, as `_engine.pyi` requires.
        WatchedLog::open(unsafe { owned_fd(fd) }.as_fd()).ok()
    }

    fn map_header(&mut self, shard: u16) -> Option<ReaderMap> {
        ReaderMap::new(self.open_data(shard)?.as_fd(), header::BYTES).ok()
    }

    fn open_reader(&mut self, shard: u16) -> Option<ShardReader> {
        ShardReader::open(self.open_data(shard)?.as_fd(), self.open_region("open_hints", shard)?.as_fd()).ok()
    }
}

impl PyWorkers {
    #[allow(unsafe_code)]
    fn open_region(&self, method: &str, shard: u16) -> Option<File> {
        let fd: i32 = Python::attach(|py| self.open.call_method1(py, method, (shard,)).ok()?.extract(py).ok())?;
        // SAFETY: Python gives the descriptor away, as `_engine.pyi` requires.
        Some(File::from(unsafe { owned_fd(fd) }))
    }

    fn open_data(&self, shard: u16) -> Option<File> {
        let (file, mut state) = (self.open_region("open_data", shard)?, [0; 8]);
        // The header of a new region may have no memory yet, and reading its mapping could raise SIGBUS.
        file.read_exact_at(&mut state, header::STATE).ok()?;
        (state != [0; 8]).then_some(file)
    }
}
