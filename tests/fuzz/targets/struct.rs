//! Lua's struct, with a format and data on two lines: `size`, `unpack` and `pack` agree about the length.
#![no_main]

const SCRIPT: &str = r#"
local format, data = ARGV[1], ARGV[2] or ''
pcall(struct.unpack, format, data, tonumber(data))
pcall(struct.pack, format, data, data, data)
local is_fixed, size = pcall(struct.size, format)
local values = {pcall(struct.unpack, format, data)}
if not values[1] then return assert(not is_fixed or size > #data, values[2]) end
local length = table.remove(values) - 1
assert(length <= #data and (not is_fixed or size == length), 'unpack has read another length')
local is_packed, packed = pcall(struct.pack, format, unpack(values, 2))
assert(not is_fixed or is_packed and #packed == size, 'pack has written another length')
"#;

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::eval(SCRIPT, &input.splitn(2, |&byte| byte == b'\n').collect::<Vec<_>>()));
