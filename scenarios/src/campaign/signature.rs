//! Failure signatures, which group the failures that the same bug causes on different seeds.

use crate::campaign::run_result::Verdict;

/// Returns the signature of a failure: its verdict, its checker and its normalized message.
///
/// Numbers and quoted keys or values are replaced by placeholders, and repeated placeholders are collapsed. The same
/// bug therefore usually has the same signature on every seed.
pub fn signature(verdict: Verdict, checker: &str, detail: &str) -> String {
    format!("{} {checker}: {}", verdict.word(), shape(detail))
}

/// Returns the key by which a signature is grouped. It normalizes member names, which older builds wrote as `node 1`,
/// `member 2` or a bare number instead of `m2`, so that failures from different builds fall into one group.
/// It also cuts the examples at the end of some messages, which vary with the workload.
pub fn grouped_by(signature: &str) -> String {
    let last_words = ["it took the success branch", "which did something else", "has a different state"];
    let end = last_words.iter().find_map(|words| Some(signature.find(words)? + words.len()));
    let signature = &signature[..end.unwrap_or(signature.len())];
    let names = ["node #", "member #", "NodeId(#)", "m#"];
    let without = names.iter().fold(signature.to_string(), |text, name| text.replace(name, "#"));
    without.replace("leader: nobody", "leader: #")
}

fn shape(detail: &str) -> String {
    let mut shape = String::new();
    let mut chars = detail.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' => {
                // Skip to the closing quote. Quotes inside the string are escaped.
                let mut escaped = false;
                for quoted in chars.by_ref() {
                    match quoted {
                        '"' if !escaped => break,
                        '\\' => escaped = !escaped,
                        _ => escaped = false,
                    }
                }
                shape.push('"');
            }
            _ if is_number(c, &shape) => {
                while chars.next_if(|c| c.is_ascii_hexdigit() || *c == '.' || *c == '_').is_some() {}
                shape.push('#');
            }
            _ => shape.push(c),
        }
    }
    without_repetitions(&shape)
}

/// Returns whether `c` starts a number. A digit after a letter is part of a name, except in a member name such as `m2`.
fn is_number(c: char, before: &str) -> bool {
    c.is_ascii_digit() && !before.ends_with(|last: char| last.is_ascii_alphabetic() && last != 'm')
}

/// Collapses repeated placeholders, such as `#, #, #`, into one.
fn without_repetitions(shape: &str) -> String {
    let mut words: Vec<&str> = Vec::new();
    for word in shape.split(' ') {
        let plain = word.trim_end_matches(',');
        let again = plain.contains(['#', '"']) && words.last().is_some_and(|last| last.trim_end_matches(',') == plain);
        if again {
            words.pop();
        }
        words.push(word);
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn same(one: &str, other: &str) -> bool {
        signature(Verdict::Safety, "x", one) == signature(Verdict::Safety, "x", other)
    }

    #[test]
    fn numbers_keys_and_their_count_are_no_part_of_a_signature() {
        let one = "operation 9 (put \"k/1\"=\"a \\\" 7\"): it claims revision 12, which operation 7 made";
        let other = "operation 11 (put \"key\"=\"\"): it claims revision 13, which operation 8 made";
        assert!(same(one, other), "{}", shape(one));
        assert!(same("m1 panicked: index 3 of 2", "m3 panicked: index 17 of 1"));
        assert!(same("members 1, 2, 3 differ", "members 4, 5 differ"));
        assert!(same("lease 30000000c was gone", "lease 7a was gone"));
        assert!(same("after 12.5 ms", "after 700.25 ms"));
    }

    #[test]
    fn what_earlier_builds_saw_is_grouped_with_what_this_one_sees() {
        let grouped = |detail: &str| grouped_by(&signature(Verdict::Safety, "x", detail));
        for (before, now) in [
            ("term 4 has two leaders, node 0 and node 2", "term 4 has two leaders, m1 and m3"),
            ("node 1 voted for 2 and for 3 in term 4", "m2 voted for m2 and for m3 in term 4"),
            ("client 3 was told revision 8 by member 1 after 9", "client 3 was told revision 8 by m1 after 9"),
            ("m1 is behind: Status { leader: NodeId(0) }", "m1 is behind: Status { leader: nobody }"),
        ] {
            assert_eq!(grouped(before), grouped(now));
        }
        assert_ne!(grouped("m1 voted"), grouped("m1 leads"));
    }

    #[test]
    fn words_verdict_and_checker_are_part_of_a_signature() {
        assert!(!same("revision 7 is gone", "revision 7 came twice"));
        assert!(!same("applied to v2 and v3", "applied to v2 and v4"), "a name is not a number");
        assert_ne!(signature(Verdict::Safety, "x", "7"), signature(Verdict::Crash, "x", "7"));
        assert_ne!(signature(Verdict::Safety, "x", "7"), signature(Verdict::Safety, "y", "7"));
    }

    #[test]
    fn digests_and_examples_do_not_split_a_group() {
        let grouped = |detail: String| grouped_by(&signature(Verdict::Safety, "x", &detail));
        let groups = [
            ("m1 is behind (applied 7, digest ", "11259375)", "18)"),
            ("it took the success branch, but ", "mod(\"a\") > 3 is false", "value(\"b\") = \"c\" is false"),
            ("it claims revision 7, which did something else", ": nothing instead of delete", " (1 events, not 2)"),
        ];
        for (head, one, other) in groups {
            assert_eq!(grouped(format!("{head}{one}")), grouped(format!("{head}{other}")));
        }
        assert_ne!(grouped("it took the success branch".into()), grouped("it took the failure branch".into()));
    }
}
