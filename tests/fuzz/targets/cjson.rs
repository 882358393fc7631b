//! Lua's cjson: what `encode` writes of a decoded value survives a round trip.
#![no_main]

const SCRIPT: &str = r#"
local function same(one, other)
    if type(one) ~= 'table' or type(other) ~= 'table' then return one == other end
    for key, value in pairs(one) do if not same(value, other[key]) then return false end end
    for key in pairs(other) do if one[key] == nil then return false end end
    return true
end
local is_valid, value = pcall(cjson.decode, ARGV[1])
if not is_valid then return end
local is_written, text = pcall(cjson.encode, value)
if not is_written then return assert(text:find('NaN or Inf'), text) end
-- The first round may round numbers.
value = cjson.decode(text)
assert(same(value, cjson.decode(cjson.encode(value))), 'the value has changed')
"#;

libfuzzer_sys::fuzz_target!(|text: &[u8]| fuzz::eval(SCRIPT, &[text]));
