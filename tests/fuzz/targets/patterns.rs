//! Lua's patterns, with a pattern, a replacement, a position and a text on four lines: the four search functions agree.
#![no_main]

const SCRIPT: &str = r#"
local pattern, replacement, start, text = ARGV[1], ARGV[2] or '', tonumber(ARGV[3] or 1), ARGV[4] or ''
pcall(string.find, text, pattern, start)
pcall(string.find, text, pattern, start, true)
pcall(string.gsub, text, pattern, replacement, start)
pcall(string.gsub, text, pattern, {[replacement] = text})
local is_valid, match = pcall(string.match, text, pattern)
if not is_valid then return end
local first, last, capture = text:find(pattern)
assert(match == (capture or first and text:sub(first, last)), 'find and match differ')
local same, count = text:gsub(pattern, '%0')
assert(same == text and (count > 0) == (first ~= nil), 'find and gsub differ')
assert(text:gsub(pattern, function() end) == text, 'gsub has changed the text')
if pattern:sub(1, 1) ~= '^' then
    for _ in text:gmatch(pattern) do count = count - 1 end
    assert(count == 0, 'gsub and gmatch differ')
end
"#;

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::eval(SCRIPT, &input.splitn(4, |&byte| byte == b'\n').collect::<Vec<_>>()));
