//! Parses a key file, or the output of a key command. No error quotes its input.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use detcd_core::encryption::{KEY_BYTES, Keyring, MasterKey};

/// What the active key looks like. A random key is taken for text with a probability of about 10⁻⁸.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Appearance {
    /// A key, or the word `plaintext`.
    Key,
    /// 32 raw bytes of text, such as a passphrase, half a hex key or zeros; or a message in hex or base64.
    Text,
    /// 32 raw bytes of words, JSON or markup, such as an error message.
    Message,
}

/// Parses 32 raw bytes, or lines of keys of which the first is the active one.
pub(crate) fn parse(bytes: &[u8]) -> Result<(Keyring, Appearance), String> {
    parse_lines(bytes).or_else(|why| {
        let raw = bytes.try_into().map_err(|_| {
            format!(
                "expected 32 raw bytes, or one 32-byte key in hex or base64 per line; got {} bytes, {why}",
                bytes.len()
            )
        })?;
        let appearance = match is_text(raw) {
            true if is_message(raw) => Appearance::Message,
            true => Appearance::Text,
            false => Appearance::Key,
        };
        Ok((Keyring { active: Some(MasterKey::new(raw)), ..Keyring::default() }, appearance))
    })
}

fn parse_lines(bytes: &[u8]) -> Result<(Keyring, Appearance), String> {
    let text = str::from_utf8(bytes).or(Err("which are not UTF-8 text"))?.trim_start_matches('\u{feff}');
    let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let mut keys = lines.map(|(number, line)| match line {
        "plaintext" => Ok(None),
        _ => decode(line).map(Some).ok_or(format!("and line {number} is not a key")),
    });
    let active = keys.next().ok_or("and no key")??;
    let previous = keys.filter_map(Result::transpose).map(|key| key.map(|key| MasterKey::new(&key)));
    let previous = previous.collect::<Result<_, _>>()?;
    let appearance = if active.as_ref().is_some_and(is_message) { Appearance::Text } else { Appearance::Key };
    Ok((Keyring { active: active.as_ref().map(MasterKey::new), previous, ..Keyring::default() }, appearance))
}

/// Returns whether the bytes are UTF-8, or nearly all ASCII, as text in Latin-1 or UTF-16 is.
fn is_text(key: &[u8; KEY_BYTES]) -> bool {
    let ascii = key.iter().filter(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace() || **byte == 0);
    str::from_utf8(key).is_ok() || ascii.count() >= KEY_BYTES - 4
}

fn is_message(key: &[u8; KEY_BYTES]) -> bool {
    let is_separator = |byte: &u8| byte.is_ascii_whitespace() || b"{}<>\":".contains(byte);
    is_text(key) && key.iter().any(is_separator) && key.iter().filter(|byte| byte.is_ascii_alphabetic()).count() >= 4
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
            assert_eq!(
                parse(bytes),
                Ok((Keyring { active: Some(key.clone()), ..Keyring::default() }, Appearance::Key))
            );
        }
        let off = Keyring { previous: vec![key], ..Keyring::default() };
        assert_eq!(parse(format!("plaintext\n{hex}").as_bytes()), Ok((off, Appearance::Key)));
        assert_eq!(parse(&[b'\n'; 32]).unwrap().0.active, Some(MasterKey::new(&[b'\n'; 32])));
    }

    #[test]
    fn text_is_distinguished_from_random_keys() {
        let appearance = |bytes: &[u8]| parse(bytes).expect("it has 32 bytes").1;
        let json = br#"{"errors":["permission denied"]}"#;
        let utf16: Vec<u8> = "\u{feff}access denied\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for message in
            [json, b"<h1>502 Bad Gateway. Retry</h1>\n", b"Zugriff verweigert f\xfcr Schl\xfcssel", &utf16[..]]
        {
            assert_eq!(appearance(message), Appearance::Message, "{}", message.escape_ascii());
        }
        for text in [&[0; 32], b"0123456789abcdef0123456789abcdef", BASE64_STANDARD.encode(json).as_bytes()] {
            assert_eq!(appearance(text), Appearance::Text, "{}", text.escape_ascii());
        }
        for number in 0..10_000_u32 {
            let random = <sha2::Sha256 as sha2::Digest>::digest(number.to_le_bytes());
            assert_eq!(appearance(&random), Appearance::Key, "{number}");
        }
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
