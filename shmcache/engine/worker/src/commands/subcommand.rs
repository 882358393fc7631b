//! Commands whose second word says what to do, and that answer HELP.

use protocol::reply::Sink;
use protocol::table::OTHERS;
use protocol::{Args, Fail};
use std::ops::RangeInclusive;

/// A subcommand in lower case, and how many arguments there are with it, both words included.
pub type Form = (&'static str, RangeInclusive<usize>);

/// The subcommand of `name` that is asked for. None: it was HELP, which is answered.
pub fn subcommand(name: &str, forms: &[Form], args: &Args, out: &mut impl Sink) -> Result<Option<&'static str>, Fail> {
    let asked = |form: &&Form| args[1].eq_ignore_ascii_case(form.0.as_bytes());
    let Some((word, counts)) = [("help", 2..=2)].iter().chain(forms).find(asked) else {
        let shown = String::from_utf8_lossy(&args[1][..args[1].len().min(128)]);
        return Err(Fail::err(format!("unknown subcommand '{shown}'. Try {name} HELP.")));
    };
    if !counts.contains(&args.len()) {
        let name = name.to_ascii_lowercase();
        return Err(Fail::arity(&format!("{name}|{word}")));
    }
    if *word != "help" {
        return Ok(Some(word));
    }
    let help = help_lines(name);
    out.array(help.len());
    help.iter().for_each(|line| out.bytes(line.as_bytes()));
    Ok(None)
}

/// The reply to HELP, from the command table: each subcommand with its arguments, then its summary.
#[cold]
fn help_lines(name: &str) -> Vec<String> {
    let mut lines = vec![format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
    for row in OTHERS {
        if let Some((_, word)) = row.name.split_once(' ').filter(|(command, _)| *command == name) {
            lines.extend([format!("{word} {}", row.syntax), format!("    {}", row.summary)]);
        }
    }
    lines.extend(["HELP".into(), "    Show this help.".into()]);
    lines
}
