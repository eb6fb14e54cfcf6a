//! Checks that the tables in `docs/reference/flags.md` match the flags that the server defines.

use std::collections::BTreeMap;

use detcd::etcd_flags;
use detcd::flags::FLAGS;
use detcd_scenarios::doc_tables;

const PAGE: &str = "docs/reference/flags.md";

#[test]
fn every_flag_is_in_the_documents() {
    let rows = FLAGS.iter().map(|flag| {
        let default = if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
        format!("| `{}` | {default} | {} |\n", flag.name, flag.about)
    });
    doc_tables::check(PAGE, "## Server flags", &rows.collect::<String>());

    let mut reasons: BTreeMap<(bool, &str), Vec<String>> = BTreeMap::new();
    for flag in etcd_flags::all() {
        reasons.entry((!flag.is_vital, flag.why)).or_default().push(format!("`{}`", flag.name));
    }
    let rows = reasons.iter().map(|((is_harmless, why), names)| {
        let what = if *is_harmless { "Ignored, with a warning" } else { "Startup fails" };
        format!("| {} | {what} | {why} |\n", names.join(", "))
    });
    doc_tables::check(PAGE, "## Unsupported etcd flags", &rows.collect::<String>());
}
