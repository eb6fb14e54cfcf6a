//! Converts a long response from protobuf to JSON piece by piece. The text is that of the whole message's conversion.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{decode_key, decode_varint};
use prost_reflect::{Kind, MessageDescriptor};

/// The conversion of one message. Its fields must be in the order of their numbers and without default values, as prost
/// writes them, and of the types that KV and Watch responses have.
pub struct Transcoder {
    /// The messages that have begun and not ended, outermost first.
    open: Vec<Open>,
    read_bytes: usize,
    /// Whether the last piece has ended after the length of a value.
    awaits_value: bool,
}

struct Open {
    descriptor: MessageDescriptor,
    /// The offset in the whole message at which this one ends.
    end: usize,
    /// The number of the latest field, and whether it is repeated.
    latest: Option<(u32, bool)>,
}

impl Transcoder {
    /// Starts to convert a message of `length` bytes.
    pub fn new(descriptor: MessageDescriptor, length: usize) -> Transcoder {
        Transcoder { open: vec![Open { descriptor, end: length, latest: None }], read_bytes: 0, awaits_value: false }
    }

    /// Converts the next piece, which may end inside a nested message. It may also end after the length of a value, if
    /// the next one is that value.
    pub fn convert(&mut self, mut piece: &[u8]) -> String {
        let mut text = String::with_capacity(piece.len() / 2 * 3);
        self.read_bytes += piece.len();
        if std::mem::take(&mut self.awaits_value) {
            write_scalar(&Kind::Bytes, piece.len() as u64, &mut piece, &mut text);
            self.close_ended(0, &mut text);
        }
        while !piece.is_empty() {
            let (tag, _) = decode_key(&mut piece).expect("we wrote it");
            // The value of a varint field, or the length of a length-delimited one.
            let number = decode_varint(&mut piece).expect("we wrote it");
            match self.open.last_mut().expect("the message has not ended").begin_field(tag, &mut text) {
                Kind::Message(descriptor) => {
                    let end = self.read_bytes - piece.len() + number as usize;
                    self.open.push(Open { descriptor, end, latest: None });
                }
                Kind::Bytes if piece.is_empty() && number > 0 => self.awaits_value = true,
                kind => write_scalar(&kind, number, &mut piece, &mut text),
            }
            self.close_ended(piece.len(), &mut text);
        }
        text
    }

    /// Closes the messages that end where the piece has `rest_bytes` left.
    fn close_ended(&mut self, rest_bytes: usize, text: &mut String) {
        while let Some(ended) = self.open.pop_if(|open| open.end == self.read_bytes - rest_bytes) {
            text.push_str(ended.latest.map_or("{}", |(_, is_list)| if is_list { "]}" } else { "}" }));
        }
    }
}

impl Open {
    /// Writes the JSON that precedes a value of the field `tag`, such as a comma and its name. Returns the field's
    /// type.
    fn begin_field(&mut self, tag: u32, text: &mut String) -> Kind {
        let field = self.descriptor.get_field(tag).expect("the build describes every field");
        match self.latest.replace((tag, field.is_list())) {
            Some((latest, _)) if latest == tag => text.push(','),
            latest => {
                let before = latest.map_or("{", |(_, is_list)| if is_list { "]," } else { "," });
                text.extend([before, "\"", field.name(), if field.is_list() { "\":[" } else { "\":" }]);
            }
        }
        field.kind()
    }
}

fn write_scalar(kind: &Kind, number: u64, rest: &mut &[u8], text: &mut String) {
    let mut contents = || rest.split_off(..number as usize).expect("a piece has whole fields");
    match kind {
        Kind::Bytes => {
            text.push('"');
            STANDARD.encode_string(contents(), text);
            text.push('"');
        }
        Kind::String => text.push_str(&serde_json::Value::from(String::from_utf8_lossy(contents())).to_string()),
        Kind::Int64 => text.extend(["\"", &number.cast_signed().to_string(), "\""]),
        Kind::Uint64 => text.extend(["\"", &number.to_string(), "\""]),
        Kind::Bool => text.push_str("true"),
        Kind::Enum(names) => text.extend(["\"", names.get_value(number as i32).expect("we wrote it").name(), "\""]),
        other => unreachable!("no long response has a field of type {other:?}"),
    }
}
