//! Durations with units, for scenarios and command lines.

const UNITS_US: [(&str, u64); 5] =
    [("us", 1), ("ms", 1_000), ("s", 1_000_000), ("m", 60_000_000), ("h", 3_600_000_000)];

/// Parses a duration such as `500ms`, `1.5s` or `1m30s` into microseconds. Returns `None` if it is malformed, too long
/// or not a whole number of them.
pub fn parse_duration_us(text: &str) -> Option<u64> {
    let (mut rest, mut total) = (text.trim(), None::<u64>);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|it: char| !it.is_ascii_digit() && it != '.')?);
        let tail = tail.trim_start();
        let (unit, tail) = tail.split_at(tail.find(|it: char| !it.is_ascii_alphabetic()).unwrap_or(tail.len()));
        let (_, unit_us) = UNITS_US.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let scale = 10u64.checked_pow(fraction.len().try_into().ok()?)?;
        let scaled = format!("{whole}{fraction}").parse::<u64>().ok()?.checked_mul(unit_us)?;
        let us = scaled.is_multiple_of(scale).then_some(scaled / scale)?;
        (rest, total) = (tail.trim_start(), Some(total.unwrap_or(0).checked_add(us)?));
    }
    total
}
