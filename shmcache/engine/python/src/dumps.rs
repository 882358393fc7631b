//! Values in Redis' format for the command line: dump files, payloads in pieces, and payloads as what they hold.

use crate::errors::{self, EngineError};
use protocol::number::{float_of, format_float};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};
use shm::compact::Compact;
use shm::layout::roots::score_of;
use shm::layout::Kind;
use worker::owner::collections::stream::{entry_value, Consumer, Group, Part, Pending, State, StreamId};
use worker::rdb::file::{DumpFile, Found};
use worker::rdb::streams::Besides;
use worker::rdb::writing::{string_payload, Writing};
use worker::rdb::{self, Payload};

/// Bytes that one value may take where it is written shorter than it is.
const ROOM: usize = 4 << 30;

#[pyclass(name = "DumpFile", module = "shmcache._engine")]
#[derive(Default)]
struct PyDumpFile(DumpFile);

/// Type, database, key, payload, deadline.
type FoundRow<'py> = (String, u64, Bound<'py, PyBytes>, Option<Bound<'py, PyBytes>>, u64);

#[pymethods]
impl PyDumpFile {
    #[new]
    fn new() -> PyDumpFile {
        PyDumpFile::default()
    }

    fn feed(&mut self, more: &[u8]) {
        self.0.feed(more);
    }

    #[getter]
    fn is_done(&self) -> bool {
        self.0.is_done()
    }

    #[getter]
    fn aof_role(&self) -> &'static str {
        self.0.aof_role()
    }

    fn rest<'py>(&self, py: Python<'py>) -> (u64, Bound<'py, PyBytes>) {
        let (offset, rest) = self.0.rest();
        (offset, PyBytes::new(py, rest))
    }

    fn next<'py>(&mut self, py: Python<'py>) -> PyResult<Option<FoundRow<'py>>> {
        let found = self.0.next(ROOM).map_err(|damage| {
            let error = EngineError::new_err(damage.what);
            let _ = error.value(py).setattr("offset", damage.offset);
            error
        })?;
        Ok(found.map(|found| match found {
            Found::Library(text) => ("library".into(), 0, PyBytes::new(py, b""), Some(PyBytes::new(py, &text)), 0),
            Found::Key {
                database,
                key,
                deadline,
                payload,
            } => {
                let key = PyBytes::new(py, &key);
                match payload {
                    Err(module) => (module, database, key, None, deadline),
                    Ok((kind, payload)) => (kind.name().into(), database, key, Some(PyBytes::new(py, &payload)), deadline),
                }
            }
        }))
    }
}

fn open<'a>(py: Python, payload: &'a [u8]) -> PyResult<Payload<'a>> {
    Payload::open(payload, ROOM).map_err(|fail| errors::fail(py, fail))
}

/// One payload as several, which RESTORE and RESTORE ... APPEND take one after the other.
#[pyfunction]
fn split_dump<'py>(
    py: Python<'py>,
    payload: Bound<'py, PyBytes>,
    max_elements: u32,
    max_bytes: usize,
) -> PyResult<Vec<Bound<'py, PyBytes>>> {
    let opened = open(py, payload.as_bytes())?;
    if opened.kind == Kind::String {
        return Ok(vec![payload]);
    }
    let begin = || Writing::new(opened.kind, (opened.kind == Kind::Hash) as u64, true);
    let (mut writing, mut pieces) = (begin(), Vec::new());
    let result = opened.visit(&mut |name, value, deadline| {
        // Groups are not parted from what is pending in them.
        let may_end = opened.kind != Kind::Stream || matches!(Part::of_name(name), Some(Part::Entry(_)));
        if may_end && (writing.count() >= max_elements || writing.bytes() >= max_bytes) {
            pieces.push(PyBytes::new(py, &std::mem::replace(&mut writing, begin()).finish()));
        }
        writing.put(name, value, deadline);
        Ok(())
    });
    result.map_err(|fail| errors::fail(py, fail))?;
    if pieces.is_empty() {
        return Ok(vec![payload]);
    }
    pieces.push(PyBytes::new(py, &writing.finish()));
    Ok(pieces)
}

/// What of a stream is no entry, as a dict.
fn besides_object(py: Python, besides: Besides) -> PyResult<Bound<PyDict>> {
    let about = PyDict::new(py);
    about.set_item("last_id", besides.state.last.to_string())?;
    about.set_item("max_deleted_id", besides.state.max_deleted.to_string())?;
    about.set_item("entries_added", besides.state.added)?;
    let groups = PyList::empty(py);
    for (name, of_group) in besides.groups {
        let Some(known) = of_group.group else { continue };
        let group = PyDict::new(py);
        group.set_item("name", PyBytes::new(py, &name))?;
        group.set_item("last_id", known.last.to_string())?;
        group.set_item("entries_read", known.read)?;
        let rows = PyList::empty(py);
        for (name, consumer) in of_group.consumers {
            let active = (consumer.active_ms != u64::MAX).then_some(consumer.active_ms);
            rows.append((PyBytes::new(py, &name), consumer.seen_ms, active))?;
        }
        group.set_item("consumers", rows)?;
        let rows = PyList::empty(py);
        for pending in of_group.pendings.into_values() {
            let consumer = PyBytes::new(py, &pending.consumer);
            rows.append((pending.id.to_string(), consumer, pending.delivered_ms, pending.count))?;
        }
        group.set_item("pending", rows)?;
        groups.append(group)?;
    }
    about.set_item("groups", groups)?;
    Ok(about)
}

/// Type, value, what is known of a stream besides its entries.
type Held<'py> = (&'static str, Bound<'py, PyAny>, Option<Bound<'py, PyDict>>);

/// What a payload holds.
#[pyfunction]
fn read_dump<'py>(py: Python<'py>, payload: &[u8]) -> PyResult<Held<'py>> {
    let opened = open(py, payload)?;
    let kind = opened.kind;
    if kind == Kind::String {
        let value = opened.string().map_err(|fail| errors::fail(py, fail))?;
        return Ok((kind.name(), PyBytes::new(py, &value).into_any(), None));
    }
    let (mut items, mut besides) = (Vec::<Bound<PyAny>>::new(), Besides::default());
    let bytes = |data: &[u8]| PyBytes::new(py, data).into_any();
    let list = |parts: Vec<Bound<'py, PyAny>>| PyList::new(py, parts).expect("it tells its length").into_any();
    let result = opened.visit(&mut |name, value, deadline| {
        items.push(match kind {
            Kind::Hash if deadline != 0 => {
                let deadline = deadline.into_pyobject(py).expect("a number").into_any();
                list(vec![bytes(name), bytes(value), deadline])
            }
            Kind::Hash => list(vec![bytes(name), bytes(value)]),
            Kind::List => bytes(value),
            Kind::Set => bytes(name),
            Kind::Zset => list(vec![bytes(name), bytes(format_float(score_of(value)).as_bytes())]),
            _ => match Part::of_name(name) {
                Some(Part::Entry(id)) => {
                    let pairs = Compact::parse(value).into_iter().flat_map(|fields| fields.pairs());
                    let fields = pairs.flat_map(|(field, value)| [bytes(field), bytes(value)]);
                    list(std::iter::once(bytes(id.to_string().as_bytes())).chain(fields).collect())
                }
                Some(part) => {
                    besides.put(part, value);
                    return Ok(());
                }
                None => return Ok(()),
            },
        });
        Ok(())
    });
    result.map_err(|fail| errors::fail(py, fail))?;
    let about = if kind == Kind::Stream {
        Some(besides_object(py, besides)?)
    } else {
        None
    };
    Ok((kind.name(), list(items), about))
}

fn id_of(text: &str) -> PyResult<StreamId> {
    let number = |text: &str| text.parse::<u64>().ok();
    let id = match text.split_once('-') {
        Some((ms, seq)) => number(ms).zip(number(seq)),
        None => number(text).map(|ms| (ms, 0)),
    };
    let (ms, seq) = id.ok_or_else(|| EngineError::new_err(format!("{text:?} is not a stream entry ID")))?;
    Ok(StreamId { ms, seq })
}

/// The payload of what `read_dump` gave, or of the like.
#[pyfunction]
#[pyo3(signature = (kind, value, about = None))]
fn make_dump<'py>(
    py: Python<'py>,
    kind: &str,
    value: &Bound<'py, PyAny>,
    about: Option<&Bound<'py, PyDict>>,
) -> PyResult<Bound<'py, PyBytes>> {
    let kind = match kind {
        "string" => return Ok(PyBytes::new(py, &string_payload(value.extract()?))),
        "hash" => Kind::Hash,
        "list" => Kind::List,
        "set" => Kind::Set,
        "zset" => Kind::Zset,
        "stream" => Kind::Stream,
        other => return Err(EngineError::new_err(format!("{other:?} is not a value type"))),
    };
    let mut writing = Writing::new(kind, (kind == Kind::Hash) as u64, true);
    for item in value.try_iter()? {
        let item = item?;
        match kind {
            Kind::List => writing.put(&[], item.extract()?, 0),
            Kind::Set => writing.put(item.extract()?, &[], 0),
            Kind::Hash => {
                let deadline = if item.len()? > 2 { item.get_item(2)?.extract()? } else { 0 };
                let (field, value) = (item.get_item(0)?, item.get_item(1)?);
                writing.put(field.extract()?, value.extract()?, deadline);
            }
            Kind::Zset => {
                let (member, text) = (item.get_item(0)?, item.get_item(1)?);
                let text: &[u8] = text.extract()?;
                let score = float_of(text);
                let score =
                    score.ok_or_else(|| EngineError::new_err(format!("{:?} is not a valid score", String::from_utf8_lossy(text))))?;
                writing.put(member.extract()?, &score.to_le_bytes(), 0);
            }
            _ => {
                let parts: Vec<Bound<PyAny>> = item.try_iter()?.collect::<PyResult<_>>()?;
                let parts: Vec<&[u8]> = parts.iter().map(|part| Ok(part.extract()?)).collect::<PyResult<_>>()?;
                let (id, fields) = parts
                    .split_first()
                    .ok_or_else(|| EngineError::new_err("an entry without an id"))?;
                let id = id_of(&String::from_utf8_lossy(id))?;
                writing.put(&Part::Entry(id).name(), &entry_value(fields), 0);
            }
        }
    }
    if let Some(about) = about {
        put_besides(&mut writing, about)?;
    }
    Ok(PyBytes::new(py, &writing.finish()))
}

fn put_besides(writing: &mut Writing, about: &Bound<PyDict>) -> PyResult<()> {
    let id = |dict: &Bound<PyDict>, name: &str| match dict.get_item(name)? {
        Some(text) => id_of(&text.extract::<String>()?),
        None => Ok(StreamId::default()),
    };
    let state = State {
        last: id(about, "last_id")?,
        max_deleted: id(about, "max_deleted_id")?,
        added: about.get_item("entries_added")?.map_or(Ok(0), |count| count.extract())?,
    };
    writing.put(&Part::State.name(), &state.to_value(), 0);
    let Some(groups) = about.get_item("groups")? else {
        return Ok(());
    };
    for group in groups.try_iter()? {
        let group = group?.cast_into::<PyDict>()?;
        let missing = |name: &str| EngineError::new_err(format!("a group without {name}"));
        let named = group.get_item("name")?.ok_or_else(|| missing("a name"))?;
        let name: &[u8] = named.extract()?;
        let known = Group {
            last: id(&group, "last_id")?,
            read: group.get_item("entries_read")?.map_or(Ok(None), |count| count.extract())?,
        };
        writing.put(&Part::Group(name).name(), &known.to_value(), 0);
        for row in group.get_item("consumers")?.iter().flat_map(|rows| rows.try_iter()).flatten() {
            let (consumer, seen_ms, active_ms): (Vec<u8>, u64, Option<u64>) = row?.extract()?;
            let known = Consumer {
                seen_ms,
                active_ms: active_ms.unwrap_or(u64::MAX),
            };
            writing.put(&Part::Consumer(name, &consumer).name(), &known.to_value(), 0);
        }
        for row in group.get_item("pending")?.iter().flat_map(|rows| rows.try_iter()).flatten() {
            let (id, consumer, delivered_ms, count): (String, Vec<u8>, u64, u64) = row?.extract()?;
            let pending = Pending {
                id: id_of(&id)?,
                consumer,
                delivered_ms,
                count,
            };
            writing.put(&Part::Pending(name, pending.id).name(), &pending.to_value(), 0);
        }
    }
    Ok(())
}

/// The payload of FUNCTION DUMP with these libraries.
#[pyfunction]
fn read_libraries<'py>(py: Python<'py>, payload: &[u8], max_bytes: usize) -> PyResult<Vec<Bound<'py, PyBytes>>> {
    let texts = rdb::libraries(payload, max_bytes).map_err(|fail| errors::fail(py, fail))?;
    Ok(texts.iter().map(|text| PyBytes::new(py, text)).collect())
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    classes!(module, PyDumpFile)?;
    functions!(module, read_libraries, split_dump, read_dump, make_dump)
}
