//! `Scripts`: enables Lua in an owner, and reports on it.

use super::owner::PyOwner;
use crate::errors::{self, EngineError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use shm::log::libraries::{self, Files};
use shm::log::record::records;
use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;
use worker::owner::Owner;
use worker::scripting::{limits, shebang, Host, Scripts, Settings};

struct PyHost {
    log: Py<PyAny>,
    start_hub: Py<PyAny>,
}

impl Host for PyHost {
    fn log(&self, level: u8, event: &str, text: &str) {
        Python::attach(|py| drop(self.log.call1(py, (level, event, text))));
    }

    fn start_hub(&self) -> bool {
        Python::attach(|py| self.start_hub.call0(py).is_ok())
    }
}

#[pyclass(name = "Scripts", module = "shmcache._engine", frozen)]
struct PyScripts(Py<PyOwner>);

impl PyScripts {
    fn with_owner<T>(&self, py: Python, work: impl FnOnce(&mut Owner) -> T) -> PyResult<T> {
        Ok(work(self.0.try_borrow_mut(py)?.parts()?.0))
    }

    fn with<T>(&self, py: Python, work: impl FnOnce(&mut Scripts) -> T) -> PyResult<T> {
        let result = self.with_owner(py, |owner| owner.scripts.as_deref_mut().map(work))?;
        result.ok_or_else(|| EngineError::new_err("scripts are closed"))
    }
}

#[pymethods]
impl PyScripts {
    #[new]
    #[pyo3(signature = (owner, *, folder, instance, time_limit_ms, redis_version, run_id, log, start_hub))]
    #[allow(clippy::too_many_arguments)]
    fn new(
        owner: Bound<PyOwner>,
        folder: PathBuf,
        instance: String,
        time_limit_ms: u64,
        redis_version: String,
        run_id: String,
        log: Py<PyAny>,
        start_hub: Py<PyAny>,
    ) -> PyResult<PyScripts> {
        let (scripts, host) = (PyScripts(owner.clone().unbind()), Box::new(PyHost { log, start_hub }));
        let time_limit = Duration::from_millis(time_limit_ms);
        scripts.with_owner(owner.py(), |owner| {
            let (shard, shards) = (owner.shard().0 as u16, owner.shard().1 as u16);
            let settings = Settings { folder: Some(folder), instance, shard, shards, time_limit, redis_version, run_id, host };
            owner.scripts = Some(Box::new(Scripts::new(settings, owner)));
        })?;
        Ok(scripts)
    }

    fn figures(&self, py: Python) -> PyResult<HashMap<&'static str, usize>> {
        self.with(py, |scripts| scripts.figures().into())
    }

    fn only_reads(&self, py: Python, command: &str, name: &str) -> PyResult<bool> {
        let flushes = self.with_owner(py, |owner| owner.script_flushes)?;
        self.with(py, |scripts| scripts.only_reads(command != "EVALSHA", name.as_bytes(), flushes))
    }

    fn send_messages(&self, py: Python) -> PyResult<()> {
        self.with_owner(py, Owner::send_script_messages)
    }

    fn close(&self, py: Python) -> PyResult<()> {
        self.with_owner(py, |owner| owner.scripts = None)
    }
}

#[pyfunction]
fn library_name(py: Python, text: &[u8]) -> PyResult<String> {
    shebang::of_library(text).map(|(name, _)| name).map_err(|fail| errors::fail(py, fail))
}

#[pyfunction]
fn set_library_files(owner: &mut PyOwner, paths: (PathBuf, PathBuf), gid: i64) -> PyResult<()> {
    let files = Files { current: paths.0, spare: paths.1, gid: gid.try_into().ok() };
    owner.parts().map(|(owner, _)| owner.set_library_files(files))
}

#[pyfunction]
fn settle_libraries(owner: &mut PyOwner, is_new: bool) -> PyResult<()> {
    Ok(owner.parts()?.0.settle_libraries(is_new)?)
}

#[pyfunction]
fn state_libraries(owner: &mut PyOwner) -> PyResult<()> {
    Ok(owner.parts()?.0.state_libraries()?)
}

#[pyfunction]
fn libraries_in<'py>(py: Python<'py>, data: &[u8]) -> Option<Bound<'py, PyBytes>> {
    let found = records(data).map_while(Result::ok).filter_map(|(record, _)| match record.body() {
        shm::log::Body::Libraries(found) => Some(found.packed),
        _ => None,
    });
    found.last().map(|packed| PyBytes::new(py, packed))
}

#[pyfunction]
fn libraries_stated_after(data: &[u8], time_ms: u64) -> bool {
    libraries::stated_after(data, time_ms)
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("SCRIPT_NOTICE_S", limits::NOTICE.as_secs_f64())?;
    module.add("LIBRARIES_BYTES_MAX", limits::LIBRARIES_BYTES_MAX)?;
    module.add("FLAG_SCRIPTS", worker::commands::batch::FLAG_SCRIPTS)?;
    classes!(module, PyScripts)?;
    functions!(
        module,
        library_name,
        set_library_files,
        settle_libraries,
        state_libraries,
        libraries_in,
        libraries_stated_after
    )
}
