//! Facts about a command that depend on its arguments: its keys, its database prefixes, and whether it may be repeated.

use crate::convert::bytes_of;
use protocol::dispatch::Kind;
use protocol::keys::{KeyRule, Words};
use protocol::plan::{Reach, Wave};
use protocol::prefixes::{prefixed, KeysAt, MATCH_ALL};
use protocol::pushes::{may_push, Effect};
use protocol::rows::Row;
use protocol::table::{self, Command, Spec};
use protocol::{acl, repeats};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyFrozenSet, PyList};
use shm::databases;

/// A command as Python has it: a tuple or a list. A final dict names the requester, and is no argument.
pub struct PyWords<'a, 'py>(pub &'a Bound<'py, PyAny>);

impl Words for PyWords<'_, '_> {
    fn count(&self) -> usize {
        let length = self.0.len().unwrap_or(0);
        length
            - usize::from(
                length > 0
                    && self
                        .0
                        .get_item(length - 1)
                        .is_ok_and(|last| last.is_exact_instance_of::<PyDict>()),
            )
    }

    fn word<T>(&self, at: usize, take: impl FnOnce(&[u8]) -> T) -> Option<T> {
        bytes_of(&self.0.get_item(at).ok()?, take).ok()
    }
}

pub fn spec_of(args: &Bound<PyAny>) -> Option<&'static Spec> {
    PyWords(args).word(0, table::find).flatten()
}

fn rule_of(words: &PyWords) -> KeyRule {
    Row::named(words).map_or_else(KeyRule::default, |row| row.rule_for(words))
}

#[pyfunction]
fn key_positions(args: &Bound<PyAny>) -> Vec<usize> {
    rule_of(&PyWords(args)).positions(&PyWords(args)).collect()
}

#[pyfunction]
fn pattern_positions(args: &Bound<PyAny>) -> Vec<usize> {
    rule_of(&PyWords(args)).patterns(&PyWords(args)).collect()
}

#[pyfunction]
fn option_position(args: &Bound<PyAny>, name: &str) -> usize {
    spec_of(args)
        .and_then(|spec| spec.option_at(&PyWords(args), name))
        .unwrap_or(0)
}

#[pyfunction]
fn key_uses(args: &Bound<PyAny>) -> Vec<(usize, &'static str, u8)> {
    let words = PyWords(args);
    let uses = Row::of(&words).into_iter().flat_map(|row| row.key_uses(&words));
    uses.map(|(at, key_use)| (at, key_use, acl::needs(key_use))).collect()
}

#[pyfunction]
fn are_repeatable(commands: Vec<Bound<PyAny>>) -> bool {
    repeats::are_repeatable(&commands.iter().map(PyWords).collect::<Vec<_>>())
}

fn effect_of(args: &Bound<PyAny>) -> Option<Effect> {
    let (words, count) = (PyWords(args), args.len().ok()?);
    let script = || words.word(0, |name| Kind::of(std::str::from_utf8(name).ok()?))?;
    let kind = spec_of(args).map(Kind::Command).or_else(script)?;
    let effect = |first: &[u8]| kind.effect(count, first);
    Some(words.word(1, effect).unwrap_or_else(|| effect(b"")))
}

#[pyfunction]
fn first_wave(commands: Vec<Bound<PyAny>>, places: Vec<Option<u16>>, orders_reads: bool) -> (usize, bool) {
    let reaches = places.into_iter().map(|place| place.map_or(Reach::Several(0), Reach::One));
    let effects = commands
        .iter()
        .map(|args| effect_of(args).filter(|effect| orders_reads || !effect.is_read()));
    let units: Vec<_> = reaches.zip(effects.map(|effect| effect.unwrap_or(Effect::None))).collect();
    // No read is local, so no key is looked at.
    let wave = Wave::by_effect(units.iter().copied(), |_| &[]);
    (wave.units, wave.joined.is_some())
}

#[pyfunction]
fn with_prefix<'py>(prefix: &[u8], args: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyList>> {
    let (py, command) = (args.py(), spec_of(args).map(|spec| spec.command));
    let list = PyList::new(py, args.try_iter()?.collect::<PyResult<Vec<_>>>()?)?;
    if command == Some(Command::Scan) {
        list.set_slice(2, 2, PyList::new(py, MATCH_ALL.map(|word| PyBytes::new(py, word)))?.as_any())?;
    }
    let words = PyWords(list.as_any());
    for at in prefixed(command, rule_of(&words), &words) {
        list.set_item(
            at,
            bytes_of(&list.get_item(at)?, |key| PyBytes::new(py, &[prefix, key].concat()))?,
        )?;
    }
    Ok(list)
}

#[pyfunction]
fn without_prefixes<'py>(args: &Bound<'py, PyAny>, result: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    stripped(result, spec_of(args).map_or_else(KeysAt::default, KeysAt::of), 0, 0)
}

fn stripped<'py>(value: Bound<'py, PyAny>, keys: KeysAt, depth: usize, index: usize) -> PyResult<Bound<'py, PyAny>> {
    let py = value.py();
    if keys.is_key(depth, index) {
        return bytes_of(&value, |key| PyBytes::new(py, databases::bare(key)).into_any());
    }
    let Some(list) = value.cast_exact::<PyList>().ok().filter(|_| depth < keys.depth.into()) else {
        return Ok(value);
    };
    let items = list
        .iter()
        .zip(0..)
        .map(|(item, index)| stripped(item, keys, depth + 1, index));
    Ok(PyList::new(py, items.collect::<PyResult<Vec<_>>>()?)?.into_any())
}

#[pyfunction]
fn split_database(key: &[u8]) -> (usize, &[u8]) {
    (databases::number_of(key), databases::bare(key))
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    let pushes = table::COMMANDS.iter().filter(|spec| may_push(spec));
    module.add("PUSHES", PyFrozenSet::new(module.py(), pushes.map(|spec| spec.name))?)?;
    functions!(module, first_wave)?;
    module.add("KEY_READ", acl::READ)?;
    module.add("KEY_WRITE", acl::WRITE)?;
    module.add("ANY_OTHER_DATABASE", databases::ANY_OTHER)?;
    module.add("DATABASES_SECTION", worker::commands::server::DATABASES_SECTION)?;
    module.add("EXACT_KEYSPACE", worker::commands::server::EXACT_KEYSPACE)?;
    functions!(
        module,
        key_positions,
        pattern_positions,
        option_position,
        key_uses,
        are_repeatable,
        with_prefix,
        without_prefixes,
        split_database
    )
}
