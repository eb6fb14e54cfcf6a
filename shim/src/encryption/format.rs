//! Parses a key file, or the output of a key command. No error quotes its input.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use detcd_core::encryption::{KEY_BYTES, Keyring, MasterKey};

/// Parses 32 raw bytes, or lines of keys of which the first is the active one.
pub(crate) fn parse(bytes: &[u8]) -> Result<Keyring, String> {
    parse_lines(bytes).or_else(|why| {
        let raw = bytes.try_into().map_err(|_| {
            format!(
                "expected 32 raw bytes, or one 32-byte key in hex or base64 per line; got {} bytes, {why}",
                bytes.len()
            )
        })?;
        Ok(Keyring { active: Some(MasterKey::new(raw)), ..Keyring::default() })
    })
}

fn parse_lines(bytes: &[u8]) -> Result<Keyring, String> {
    let text = str::from_utf8(bytes).or(Err("which are not UTF-8 text"))?.trim_start_matches('\u{feff}');
    let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let mut keys = lines.map(|(number, line)| match line {
        "plaintext" => Ok(None),
        _ => decode(line).map(|key| Some(MasterKey::new(&key))).ok_or(format!("and line {number} is not a key")),
    });
    let active = keys.next().ok_or("and no key")??;
    let previous = keys.filter_map(Result::transpose).collect::<Result<_, _>>()?;
    Ok(Keyring { active, previous, ..Keyring::default() })
}

fn decode(line: &str) -> Option<[u8; KEY_BYTES]> {
    let bytes = if line.len() == 2 * KEY_BYTES {
        let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
        line.as_bytes().chunks(2).map(|pair| Some(digit(pair[0])? << 4 | digit(pair[1])?)).collect::<Option<_>>()?
    } else {
        BASE64_STANDARD.decode(line).ok()?
    };
    bytes.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_encodings_of_a_key_are_equal() {
        let (key, hex, base64) = (MasterKey::new(&[0xab; 32]), "aB".repeat(32), BASE64_STANDARD.encode([0xab; 32]));
        for bytes in [&[0xab; 32], hex.as_bytes(), format!("\u{feff}# new\r\n\r\n {base64} \r\n").as_bytes()] {
            assert_eq!(parse(bytes), Ok(Keyring { active: Some(key.clone()), ..Keyring::default() }));
        }
        let off = Keyring { previous: vec![key], ..Keyring::default() };
        assert_eq!(parse(format!("plaintext\n{hex}").as_bytes()), Ok(off));
        assert_eq!(parse(&[b'\n'; 32]).unwrap().active, Some(MasterKey::new(&[b'\n'; 32])));
    }

    #[test]
    fn a_malformed_key_is_rejected_without_being_quoted() {
        let hex = "ab".repeat(32);
        for text in ["", "# none", &hex[1..], &hex[..33], &format!("{hex}\n{}", &hex[2..]), &format!("+{}", &hex[1..])]
        {
            assert!(!parse(text.as_bytes()).unwrap_err().contains("abab"));
        }
    }
}
