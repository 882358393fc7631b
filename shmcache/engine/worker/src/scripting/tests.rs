//! Tests that need no worker. tests/resp/test_script_libraries.py compares the libraries with Redis on random input.

use super::dialect::rewrite;

fn rewritten(text: &str) -> String {
    String::from_utf8(rewrite(text.as_bytes()).into_owned()).unwrap()
}

#[test]
fn only_unknown_escapes_in_short_strings_change() {
    assert_eq!(
        rewritten(r#"f('a\:\\:\'\n', "\-\xZ\x41\65")"#),
        r#"f('a:\\:\'\n', "-xZ\x41\65")"#
    );
    for text in [r"[[\:]] [==[ ]] '\: ]==]", "-- '\\:\nx", r"--[=[ ]] '\:' ]=] x"] {
        assert_eq!(rewritten(text), text);
    }
}

#[test]
fn arg_is_declared_where_lua_51_fills_it() {
    for (text, declarations) in [
        ("function f(...) if x then for _ in y do end end return arg end", 1),
        ("function a.b:c(x, ...) return function() return arg end end", 1),
        ("function f(...) return function(...) return arg end end", 1),
        ("function f(...) return arg, function(...) return ... end end", 1),
        ("function f(...) return 'a'..arg[1] end", 1),
        ("function f(...) return arg, ... end", 0),
        ("function f(arg, ...) return arg end", 0),
        ("function f(...) return t.arg, t:arg(), 'arg', args end return arg", 0),
        ("function f(x) return arg end", 0),
    ] {
        assert_eq!(rewritten(text).matches("local arg").count(), declarations, "{text}");
    }
}

#[test]
fn rewriting_random_tokens_keeps_the_lines_and_all_but_backslashes() {
    let pieces = [
        "function", " f", "(", ")", "(...)", "...", " arg ", " end ", " do ", "'", "\"", "\\", "[", "]", "=", "--", "\n", "x",
        ".", "1",
    ];
    let (mut state, mut changed) = (7u64, 0);
    let mut piece = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        pieces[(state >> 33) as usize % pieces.len()]
    };
    for length in (0..40).cycle().take(20_000) {
        let text: String = (0..length).map(|_| piece()).collect();
        let result = rewritten(&text);
        changed += usize::from(result != text);
        assert_eq!(
            result.replace(" local arg={n=_G.select('#',...),...};", "").replace('\\', ""),
            text.replace('\\', "")
        );
    }
    assert!(changed > 1_000);
}
