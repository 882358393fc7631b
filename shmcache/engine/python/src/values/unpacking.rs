//! A worker's msgpack results as Python objects.

use crate::convert::value_object;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyFloat, PyInt, PyList, PyString};
use rmp::Marker;

/// Of arrays and maps within each other.
const DEPTH_MAX: usize = 32;

/// Its methods return None at an error result, another extension type, or malformed bytes: `protocol/wire/codec.py` decodes those.
pub struct Unpacker<'a, 'py> {
    py: Python<'py>,
    rest: &'a [u8],
    /// Data become str.
    decode: bool,
}

impl<'a, 'py> Unpacker<'a, 'py> {
    /// For a reply that must have so many results.
    #[inline]
    pub fn new(py: Python<'py>, payload: &'a [u8], results: usize, decode: bool) -> Option<Self> {
        let mut rest = payload;
        (rmp::decode::read_array_len(&mut rest).ok()? as usize == results).then_some(Unpacker { py, rest, decode })
    }

    #[inline]
    pub fn result(&mut self) -> Option<Bound<'py, PyAny>> {
        self.value(0)
    }

    #[inline]
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(bytes)?;
        self.rest = rest;
        Some(taken)
    }

    #[inline]
    fn number(&mut self, bytes: usize) -> Option<u64> {
        Some(self.take(bytes)?.iter().fold(0, |number, &byte| number << 8 | byte as u64))
    }

    fn value(&mut self, depth: usize) -> Option<Bound<'py, PyAny>> {
        use Marker::*;
        let py = self.py;
        let marker = Marker::from_u8(self.take(1)?[0]);
        let number = match marker {
            FixStr(length) | FixArray(length) | FixMap(length) | FixPos(length) => length as u64,
            FixNeg(value) => value as u64,
            Bin8 | Str8 | U8 | I8 => self.number(1)?,
            Bin16 | Str16 | Array16 | Map16 | U16 | I16 => self.number(2)?,
            Bin32 | Str32 | Array32 | Map32 | U32 | I32 => self.number(4)?,
            U64 | I64 | F64 => self.number(8)?,
            _ => 0,
        };
        Some(match marker {
            Null => py.None().into_bound(py),
            True | False => PyBool::new(py, marker == True).to_owned().into_any(),
            FixPos(_) | U8 | U16 | U32 | U64 => PyInt::new(py, number).into_any(),
            FixNeg(_) | I8 => PyInt::new(py, number as i8).into_any(),
            I16 => PyInt::new(py, number as i16).into_any(),
            I32 => PyInt::new(py, number as i32).into_any(),
            I64 => PyInt::new(py, number as i64).into_any(),
            F64 => PyFloat::new(py, f64::from_bits(number)).into_any(),
            Bin8 | Bin16 | Bin32 => value_object(py, self.take(number as usize)?, self.decode).ok()?,
            FixStr(_) | Str8 | Str16 | Str32 => PyString::from_bytes(py, self.take(number as usize)?).ok()?.into_any(),
            FixArray(_) | Array16 | Array32 if depth < DEPTH_MAX => {
                let items: Option<Vec<_>> = (0..number).map(|_| self.value(depth + 1)).collect();
                PyList::new(py, items?).ok()?.into_any()
            }
            FixMap(_) | Map16 | Map32 if depth < DEPTH_MAX => {
                let map = PyDict::new(py);
                for _ in 0..number {
                    map.set_item(self.value(depth + 1)?, self.value(depth + 1)?).ok()?;
                }
                map.into_any()
            }
            _ => return None,
        })
    }
}
