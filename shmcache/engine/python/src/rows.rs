//! The rows of the command table, as `CommandSpec` (`_engine.pyi` says what the fields are).

use protocol::keys::{KeysAfter, NamedKeys};
use protocol::rows::ROWS;
use protocol::table::{Other, Spec, COMMANDS, FAMILIES, FLAG_NAMES, OTHERS};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyFrozenSet, PyTuple};

#[derive(IntoPyObject)]
struct Row<'py> {
    name: &'static str,
    arity: i32,
    first_key: i32,
    last_key: i32,
    key_step: i32,
    flags: Bound<'py, PyFrozenSet>,
    split: &'static str,
    family: &'static str,
    summary: &'static str,
    numkeys: usize,
    keys_after: (&'static str, Bound<'py, PyTuple>),
    named: (usize, Bound<'py, PyTuple>, Bound<'py, PyTuple>),
    group: &'static str,
    access: &'static str,
    uses: (&'static str, &'static str),
    syntax: &'static str,
}

fn keys_after(py: Python, after: Option<KeysAfter>) -> PyResult<(&'static str, Bound<PyTuple>)> {
    let (word, options) = after.map_or(("", [].as_slice()), |after| (after.word, after.options.1));
    Ok((word, PyTuple::new(py, options.iter().copied())?))
}

fn named<'py>(py: Python<'py>, named: Option<&NamedKeys>) -> PyResult<(usize, Bound<'py, PyTuple>, Bound<'py, PyTuple>)> {
    let words = |words: &[&str]| PyTuple::new(py, words.iter().map(|word| PyBytes::new(py, word.as_bytes())));
    named.map_or_else(
        || Ok((0, words(&[])?, words(&[])?)),
        |named| Ok((named.options.0, words(named.stores)?, words(named.reads)?)),
    )
}

fn uses(name: &str) -> (&'static str, &'static str) {
    ROWS.all[ROWS.by_name[name.replace(' ', "|").as_bytes()]].uses
}

fn of_engine<'py>(py: Python<'py>, spec: &Spec) -> PyResult<Row<'py>> {
    let flags = FLAG_NAMES
        .iter()
        .filter(|(bit, _)| spec.flags & bit != 0)
        .map(|(_, name)| *name);
    Ok(Row {
        name: spec.name,
        arity: spec.arity,
        first_key: spec.keys.0,
        last_key: spec.keys.1,
        key_step: spec.keys.2,
        flags: PyFrozenSet::new(py, flags)?,
        split: spec.split,
        family: FAMILIES[spec.family],
        summary: spec.summary,
        numkeys: spec.numkeys,
        keys_after: keys_after(py, spec.keys_after)?,
        named: named(py, spec.named)?,
        group: spec.group,
        access: spec.access,
        uses: uses(spec.name),
        syntax: spec.syntax,
    })
}

fn of_python<'py>(py: Python<'py>, spec: &Other) -> PyResult<Row<'py>> {
    let is_script = spec.group == "scripting";
    Ok(Row {
        name: spec.name,
        arity: spec.arity,
        first_key: spec.keys.0,
        last_key: spec.keys.1,
        key_step: spec.keys.2,
        flags: PyFrozenSet::new(py, spec.flags.split_ascii_whitespace())?,
        split: match is_script {
            true if spec.numkeys > 0 => "shard",
            true if spec.flags.contains("all_shards") => "scripts",
            _ => "none",
        },
        family: if is_script { "script" } else { "server" },
        summary: spec.summary,
        numkeys: spec.numkeys,
        keys_after: keys_after(py, spec.keys_after)?,
        named: named(py, None)?,
        group: spec.group,
        access: spec.access,
        uses: uses(spec.name),
        syntax: spec.syntax,
    })
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    let py = module.py();
    let engine = COMMANDS.iter().map(|spec| of_engine(py, spec)?.into_pyobject(py));
    let python = OTHERS.iter().map(|spec| of_python(py, spec)?.into_pyobject(py));
    let rows = engine.chain(python).collect::<PyResult<Vec<Bound<PyDict>>>>()?;
    let kind = py
        .import("collections")?
        .getattr("namedtuple")?
        .call1(("CommandSpec", rows[0].keys()))?;
    kind.setattr("__module__", "shmcache._engine")?;
    let rows = rows
        .iter()
        .map(|fields| kind.call((), Some(fields)))
        .collect::<PyResult<Vec<_>>>()?;
    let (engine, python) = rows.split_at(COMMANDS.len());
    module.add("COMMANDS", PyTuple::new(py, engine)?)?;
    module.add("OTHERS", PyTuple::new(py, python)?)?;
    module.add("CommandSpec", kind)
}
