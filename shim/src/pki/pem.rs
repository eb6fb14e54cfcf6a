//! Finds the PEM blocks in a file as Go does: text between blocks, headers and damaged blocks are skipped.

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, PAD};

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// One PEM block.
pub struct Block {
    /// The label, such as `CERTIFICATE`.
    pub label: String,
    /// Whether the label or a header says that the contents are encrypted.
    pub is_encrypted: bool,
    /// The decoded contents.
    pub der: Vec<u8>,
}

/// The contents of a PEM file.
#[derive(Default)]
pub struct Pem {
    /// The intact blocks.
    pub blocks: Vec<Block>,
    /// The number of blocks that were skipped because they are damaged.
    pub damaged: usize,
    /// Whether the file ends within a block, as it does while it is being written.
    pub is_truncated: bool,
}

impl Pem {
    /// Parses a file. Unlike Go, it skips the byte order mark that editors on Windows write.
    pub fn parse(bytes: &[u8]) -> Pem {
        let text = String::from_utf8_lossy(bytes);
        let mut pem = Pem::default();
        let mut open: Option<(&str, Vec<&str>)> = None;
        for line in text.trim_start_matches('\u{feff}').lines().map(|line| line.trim_end_matches([' ', '\t', '\r'])) {
            if let Some(label) = line.strip_prefix("-----BEGIN ") {
                pem.damaged += usize::from(open.replace((label, Vec::new())).is_some());
            } else if let Some(end) = line.strip_prefix("-----END ") {
                match open.take().filter(|(label, _)| *label == end).and_then(|(label, lines)| decode(label, &lines)) {
                    Some(block) => pem.blocks.push(block),
                    None => pem.damaged += 1,
                }
            } else if let Some((_, lines)) = &mut open {
                lines.push(line);
            }
        }
        pem.is_truncated = open.is_some();
        pem.damaged += usize::from(pem.is_truncated);
        pem
    }
}

fn decode(label: &str, lines: &[&str]) -> Option<Block> {
    let label = label.strip_suffix("-----")?;
    let (headers, body) = lines.split_at(lines.iter().take_while(|line| line.contains(':')).count());
    let is_encrypted = headers.iter().chain([&label]).any(|text| text.contains("ENCRYPTED"));
    let der = BASE64.decode(body.concat().replace([' ', '\t', '\r'], "")).ok()?;
    Some(Block { label: label.into(), is_encrypted, der })
}
