//! `ValueUnpacker`: the reverse of `pack_value`. Unlike the msgpack package it reuses recent dict keys, and does not copy
//! an array's bytes before numpy does.

use crate::values::buffers::joined;
use crate::values::value_packer::TUPLE_CODE;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyMemoryView, PySlice, PyString, PyTuple};
use rmp::Marker;
use smallvec::SmallVec;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// As in the msgpack package, which earlier releases used.
const DEPTH_MAX: usize = 1024;
const KEYS: usize = 1024;
const ZONES_MAX: usize = 16;
const TIME_CODE: u8 = 108;
const DATETIME_CODE: u8 = 109;
const ARRAY_CODE: u8 = 113;

type Found<'py> = PyResult<Bound<'py, PyAny>>;
/// Recent short keys of dicts, direct-mapped. A known key needs no allocation, and Python does not hash it again.
type Keys = Vec<Option<Py<PyString>>>;

#[pyclass(name = "ValueUnpacker", module = "shmcache._engine", frozen)]
pub struct PyValueUnpacker {
    makers: Py<PyDict>,
    other: Py<PyAny>,
    /// A call takes the table out, so no Python code runs while this is locked, and a fork never finds it locked.
    /// A concurrent call starts a new table.
    keys: Mutex<Keys>,
}

struct Unpacker<'a, 'py> {
    py: Python<'py>,
    shared: &'a PyValueUnpacker,
    /// The object that ends with `rest`, if there is one.
    data: Option<&'a Bound<'py, PyBytes>>,
    rest: &'a [u8],
    /// Empty until the first dict.
    keys: Keys,
    /// The value's first time zones, with their msgpack.
    zones: Vec<(&'a [u8], Bound<'py, PyAny>)>,
}

#[cold]
fn malformed(what: &str) -> PyErr {
    PyValueError::new_err(format!("malformed msgpack: {what}"))
}

impl<'a, 'py> Unpacker<'a, 'py> {
    #[inline(always)]
    fn take(&mut self, length: usize) -> PyResult<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(|| malformed("it ends early"))
    }

    /// Big-endian.
    #[inline(always)]
    fn number<const BYTES: usize>(&mut self) -> PyResult<usize> {
        let mut word = [0; 8];
        word[8 - BYTES..].copy_from_slice(self.take(BYTES)?);
        Ok(usize::from_be_bytes(word))
    }

    #[inline(always)]
    fn key(&mut self, depth: usize) -> Found<'py> {
        let text = match self.rest {
            [marker @ 0xa1..=0xbf, after @ ..] => after.get(..usize::from(marker & 31)),
            _ => None,
        };
        let Some(text) = text else { return self.value(depth) };
        let place = text
            .iter()
            .fold(0, |hash: usize, &byte| hash.wrapping_mul(31).wrapping_add(byte.into()))
            % KEYS;
        let known = self.keys[place].as_ref().map(|key| key.bind(self.py));
        if let Some(key) = known.filter(|key| key.to_str().is_ok_and(|known| known.as_bytes() == text)) {
            self.rest = &self.rest[1 + text.len()..];
            return Ok(key.clone().into_any());
        }
        let key = self.value(depth)?;
        self.keys[place] = key.cast_exact::<PyString>().ok().map(|key| key.clone().unbind());
        Ok(key)
    }

    #[inline(never)]
    fn dict(&mut self, length: usize, depth: usize) -> Found<'py> {
        let dict = PyDict::new(self.py);
        if self.keys.is_empty() {
            self.keys = std::mem::take(&mut self.shared.keys());
            self.keys.resize_with(KEYS, || None);
        }
        for _ in 0..length {
            dict.set_item(self.key(depth + 1)?, self.value(depth + 1)?)?;
        }
        Ok(dict.into_any())
    }

    /// A list, or a type that is marked by an empty extension.
    #[inline(never)]
    fn list(&mut self, length: usize, depth: usize) -> Found<'py> {
        let (py, mut items) = (self.py, SmallVec::<_, 8>::with_capacity(length.min(1024)));
        let (code, make) = match *self.rest {
            [0xc7, 0, code, ..] if length > 0 => (code, self.shared.makers.bind(py).get_item(code)?),
            _ => (0, None),
        };
        self.take(if make.is_some() { 3 } else { 0 })?;
        match (code, length, &make) {
            (TIME_CODE, 7, Some(make)) | (DATETIME_CODE, 10, Some(make)) => {
                return self.clock(make, code == DATETIME_CODE, depth)
            }
            (TIME_CODE | DATETIME_CODE, ..) => return Err(malformed("a time has the wrong number of fields")),
            _ => {}
        }
        for _ in usize::from(make.is_some())..length {
            let is_array_data = code == ARRAY_CODE && self.rest.first() == Some(&Marker::Bin32.to_u8());
            items.push(match self.data {
                Some(data) if is_array_data => self.memoryview(data),
                _ => self.value(depth + 1),
            }?);
        }
        match make {
            Some(_) if code == TUPLE_CODE => PyTuple::new(py, items).map(Bound::into_any),
            Some(make) => make.call1(PyTuple::new(py, items)?),
            None => PyList::new(py, items).map(Bound::into_any),
        }
    }

    #[inline]
    fn field(&mut self, least: u32, most: u32) -> PyResult<u32> {
        let number = rmp::decode::read_int::<u32, _>(&mut self.rest).ok();
        number
            .filter(|number| (least..=most).contains(number))
            .ok_or_else(|| malformed("a time is out of range"))
    }

    /// A `datetime` or `time` from the state that its pickles have. That constructor is the fastest one in Python's
    /// stable ABI, but checks no ranges.
    #[inline(never)]
    fn clock(&mut self, make: &Bound<'py, PyAny>, has_date: bool, depth: usize) -> Found<'py> {
        let (fold, mut state) = (self.field(0, 1)? as u8, [0u8; 10]);
        if has_date {
            let (year, month) = (self.field(1, 9999)?, self.field(1, 12)?);
            let days = match (month, year % 4, year % 100, year % 400) {
                (2, 0, 1.., _) | (2, _, _, 0) => 29,
                (2, ..) => 28,
                (4 | 6 | 9 | 11, ..) => 30,
                _ => 31,
            };
            state[..4].copy_from_slice(&[(year >> 8) as u8, year as u8, month as u8, self.field(1, days)? as u8]);
        }
        state[4..7].copy_from_slice(&[self.field(0, 23)? as u8, self.field(0, 59)? as u8, self.field(0, 59)? as u8]);
        state[7..].copy_from_slice(&self.field(0, 999_999)?.to_be_bytes()[1..]);
        // `fold` is the high bit of the month, or else of the hour.
        let (start, fold_at) = if has_date { (0, 2) } else { (4, 4) };
        state[fold_at] |= fold << 7;
        make.call1((&state[start..], self.zone(depth + 1)?))
    }

    /// No msgpack value is a prefix of another, so the same start means the same zone.
    fn zone(&mut self, depth: usize) -> Found<'py> {
        let start = self.rest;
        if let Some((packed, zone)) = self.zones.iter().find(|(packed, _)| start.starts_with(packed)) {
            self.rest = &start[packed.len()..];
            return Ok(zone.clone());
        }
        let zone = self.value(depth)?;
        if self.zones.len() < ZONES_MAX {
            self.zones.push((&start[..start.len() - self.rest.len()], zone.clone()));
        }
        Ok(zone)
    }

    #[inline(never)]
    fn memoryview(&mut self, data: &Bound<'py, PyBytes>) -> Found<'py> {
        let length = self.take(1).and_then(|_| self.number::<4>())?;
        let start = (data.as_bytes().len() - self.rest.len()) as isize;
        self.take(length)?;
        PyMemoryView::from(data)?.get_item(PySlice::new(self.py, start, start + length as isize, 1))
    }

    /// Leaves the item that began at `start` to Python.
    #[cold]
    #[inline(never)]
    fn other(&self, start: &[u8]) -> Found<'py> {
        self.shared
            .other
            .bind(self.py)
            .call1((&start[..start.len() - self.rest.len()],))
    }

    #[inline(always)]
    fn value(&mut self, depth: usize) -> Found<'py> {
        use Marker::*;
        let (py, start) = (self.py, self.rest);
        let marker = Marker::from_u8(self.take(1)?[0]);
        let number = match marker {
            FixPos(number) | FixStr(number) | FixArray(number) | FixMap(number) => number.into(),
            U8 | I8 | Str8 | Bin8 | Ext8 => self.number::<1>()?,
            U16 | I16 | Str16 | Bin16 | Ext16 | Array16 | Map16 => self.number::<2>()?,
            U32 | I32 | F32 | Str32 | Bin32 | Ext32 | Array32 | Map32 => self.number::<4>()?,
            U64 | I64 | F64 => self.number::<8>()?,
            FixExt1 | FixExt2 | FixExt4 | FixExt8 | FixExt16 => 1 << (start[0] - FixExt1.to_u8()),
            FixNeg(_) | Null | True | False | Reserved => 0,
        };
        let int = |number: i64| Ok(PyInt::new(py, number).into_any());
        match marker {
            Null => Ok(py.None().into_bound(py)),
            True | False => Ok(PyBool::new(py, marker == True).to_owned().into_any()),
            FixPos(_) | U8 | U16 | U32 | I64 => int(number as i64),
            U64 => Ok(PyInt::new(py, number).into_any()),
            FixNeg(number) => int(number.into()),
            I8 => int((number as i8).into()),
            I16 => int((number as i16).into()),
            I32 => int((number as i32).into()),
            F32 => Ok(PyFloat::new(py, f32::from_bits(number as u32).into()).into_any()),
            F64 => Ok(PyFloat::new(py, f64::from_bits(number as u64)).into_any()),
            FixStr(_) | Str8 | Str16 | Str32 => match PyString::from_bytes(py, self.take(number)?) {
                Ok(text) => Ok(text.into_any()),
                Err(_) => self.other(start),
            },
            Bin8 | Bin16 | Bin32 => joined(py, &[self.take(number)?]).map(Bound::into_any),
            FixExt1 | FixExt2 | FixExt4 | FixExt8 | FixExt16 | Ext8 | Ext16 | Ext32 => {
                self.take(1 + number).and_then(|_| self.other(start))
            }
            Reserved => Err(malformed("a reserved marker")),
            _ if depth >= DEPTH_MAX => Err(malformed("it is nested too deeply")),
            FixArray(_) | Array16 | Array32 => self.list(number, depth),
            FixMap(_) | Map16 | Map32 => self.dict(number, depth),
        }
    }
}

impl PyValueUnpacker {
    fn keys(&self) -> MutexGuard<'_, Keys> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `data`, if it is given, ends with `rest`.
    pub fn unpack<'py>(&self, py: Python<'py>, rest: &[u8], data: Option<&Bound<'py, PyBytes>>) -> Found<'py> {
        if rest.first() == Some(&Marker::Reserved.to_u8()) {
            return self.other.bind(py).call1((rest,));
        }
        let mut unpacker = Unpacker {
            py,
            shared: self,
            data,
            rest,
            keys: Vec::new(),
            zones: Vec::new(),
        };
        let value = unpacker.value(0);
        if !unpacker.keys.is_empty() {
            std::mem::swap(&mut *self.keys(), &mut unpacker.keys);
        }
        value.and_then(|value| {
            unpacker
                .rest
                .is_empty()
                .then_some(value)
                .ok_or_else(|| malformed("bytes follow the value"))
        })
    }
}

#[pymethods]
impl PyValueUnpacker {
    #[new]
    fn new(makers: Py<PyDict>, other: Py<PyAny>) -> PyValueUnpacker {
        let keys = Mutex::default();
        PyValueUnpacker { makers, other, keys }
    }

    #[pyo3(signature = (data, at = 0, /))]
    fn __call__<'py>(&self, data: &Bound<'py, PyBytes>, at: usize) -> Found<'py> {
        self.unpack(data.py(), data.as_bytes().get(at..).unwrap_or_default(), Some(data))
    }
}

pub fn register(module: &Bound<PyModule>) -> PyResult<()> {
    module.add("TIME_CODE", TIME_CODE)?;
    module.add("DATETIME_CODE", DATETIME_CODE)?;
    module.add("ARRAY_CODE", ARRAY_CODE)?;
    module.add_class::<PyValueUnpacker>()
}
