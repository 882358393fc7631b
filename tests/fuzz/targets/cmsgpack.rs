//! Lua's cmsgpack: `unpack_one` agrees with `unpack`, and packing what was unpacked reaches a fixed size.
#![no_main]

const SCRIPT: &str = r#"
local function count(...) return select('#', ...) end
local function again(data) return cmsgpack.pack(cmsgpack.unpack(data)) end
local data = ARGV[1]
pcall(cmsgpack.unpack_limit, data, data:byte(-1), data:byte(-2))
local is_valid, packed = pcall(again, data)
if not is_valid then return end
local offset, values = 0, 0
while offset ~= -1 do offset, values = cmsgpack.unpack_one(data, offset), values + 1 end
assert(values == count(cmsgpack.unpack(data)), 'unpack_one finds other values')
-- The first round packs deep tables as nil, and the second drops those.
packed = again(packed)
assert(#again(packed) == #packed, 'the size has changed')
-- Unlike JSON, this gives tables with any keys.
pcall(cjson.encode, (cmsgpack.unpack(data)))
"#;

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::eval(SCRIPT, &[data]));
