//! Tests of the HPACK decoder and encoder.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn read(reader: &mut Decoder, block: &[u8]) -> Result<Vec<(String, String)>, DecodeError> {
    let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).expect("a text");
    let fields = reader.read(block, 1 << 16)?.expect("few of them");
    Ok(fields.into_iter().map(|(name, value)| (text(name), text(value))).collect())
}

fn expect(reader: &mut Decoder, block: &[u8], expected: &[(&str, &str)]) {
    let expected: Vec<_> = expected.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    assert_eq!(read(reader, block), Ok(expected));
}

/// RFC 7541, appendix C.4: three requests of one connection.
#[test]
fn the_rfc_example_requests_decode() {
    let mut reader = Decoder::default();
    let first = [0x82, 0x86, 0x84, 0x41, 0x8c, 0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
    let begin = [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "www.example.com")];
    expect(&mut reader, &first, &begin);
    let second = [0x82, 0x86, 0x84, 0xbe, 0x58, 0x86, 0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf];
    expect(&mut reader, &second, &[&begin[..], &[("cache-control", "no-cache")]].concat());
    let third = [
        0x82, 0x87, 0x85, 0xbf, 0x40, 0x88, 0x25, 0xa8, 0x49, 0xe9, 0x5b, 0xa9, 0x7d, 0x7f, 0x89, 0x25, 0xa8, 0x49,
        0xe9, 0x5b, 0xb8, 0xe8, 0xb4, 0xbf,
    ];
    let expected = [
        (":method", "GET"),
        (":scheme", "https"),
        (":path", "/index.html"),
        (":authority", "www.example.com"),
        ("custom-key", "custom-value"),
    ];
    expect(&mut reader, &third, &expected);
}

#[test]
fn old_fields_are_evicted_when_the_table_is_full() {
    let mut reader = Decoder::default();
    // Resize the table to 34 bytes, which holds one field with a one-byte name and value.
    expect(&mut reader, &[0x3f, 0x03, 0x40, 1, b'a', 1, b'1', 0x40, 1, b'b', 1, b'2'], &[("a", "1"), ("b", "2")]);
    expect(&mut reader, &[0xbe], &[("b", "2")]);
    assert_eq!(read(&mut reader, &[0xbf]), Err(DecodeError));
}

#[test]
fn malformed_blocks_are_rejected() {
    let table: [&[u8]; 9] = [
        &[0x80],                               // index 0
        &[0xbe],                               // an index beyond the table
        &[0x40, 5, b'a'],                      // a truncated string
        &[0x40],                               // a missing string
        &[0x82, 0x20],                         // a table size update after a field
        &[0x3f, 0xe2, 0x1f],                   // a table size of 4,097 bytes
        &[0xff, 0x80, 0x80, 0x80, 0x80, 0x01], // an integer that is too long
        &[0x40, 0x81, 0x00, 0],                // Huffman padding of zeros
        &[0x7f],
    ];
    for block in table {
        assert_eq!(read(&mut Decoder::default(), block), Err(DecodeError), "{block:?}");
    }
}

#[test]
fn too_many_fields_are_not_kept_and_the_table_stays_right() {
    let mut reader = Decoder::default();
    let long = [&[0x40, 1, b'a', 100][..], &[b'v'; 100], &[0xbe; 1_000]].concat();
    assert_eq!(reader.read(&long, 10_000), Ok(None));
    expect(&mut reader, &[0xbe], &[("a", &"v".repeat(100))]);
}

#[test]
fn common_response_fields_are_indexed_after_their_first_use() {
    let (mut encoder, mut reader) = (Encoder::default(), Decoder::default());
    let expected = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", "0")];
    for bytes in [47, 3, 3] {
        let mut block = Vec::new();
        encoder.begin(&mut block);
        encoder.status(200, &mut block);
        for (name, value) in &expected[1..] {
            encoder.field(name.as_bytes(), value.as_bytes(), &mut block);
        }
        assert_eq!(block.len(), bytes);
        expect(&mut reader, &block, &expected);
    }
    encoder.table(0);
    let mut block = Vec::new();
    encoder.begin(&mut block);
    encoder.field(b"grpc-status", b"0", &mut block);
    assert_eq!(block[..2], [0x20, 0], "it knows that there is no table, and uses none");
    expect(&mut reader, &block, &expected[2..]);
}

proptest! {
    #[test]
    fn encoded_fields_round_trip(
        fields in vec(("[a-z-]{1,200}", "[ -~]{0,400}"), 0..20),
        status in 100_u16..600,
    ) {
        let mut block = Vec::new();
        let mut encoder = Encoder::default();
        encoder.begin(&mut block);
        encoder.status(status, &mut block);
        fields.iter().for_each(|(name, value)| encoder.field(name.as_bytes(), value.as_bytes(), &mut block));
        let expected: Vec<_> = [(":status".to_string(), status.to_string())].into_iter().chain(fields).collect();
        prop_assert_eq!(read(&mut Decoder::default(), &block), Ok(expected));
    }

    #[test]
    fn arbitrary_bytes_cause_no_panic(blocks in vec(vec(any::<u8>(), 0..200), 0..5)) {
        let mut reader = Decoder::default();
        for block in blocks {
            if reader.read(&block, 1_000).is_err() {
                break;
            }
        }
    }
}
