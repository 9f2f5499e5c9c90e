use pgha_core::{ClusterId, Epoch};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use crate::preamble::{ClusterTag, PREAMBLE_BYTES, PortKind, REQUEST_CODE};

fn packet(code: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = ((8 + content.len()) as u32).to_be_bytes().to_vec();
    bytes.extend_from_slice(&code.to_be_bytes());
    bytes.extend_from_slice(content);
    bytes
}

fn preamble(epoch: u64, read_only: bool, cluster: [u8; 16]) -> Preamble {
    let kinds = [PortKind::ReadWrite, PortKind::ReadOnly];
    Preamble {
        epoch: Epoch(epoch),
        kind: kinds[usize::from(read_only)],
        cluster: ClusterTag(cluster),
    }
}

#[test]
fn recognizes_each_first_packet() {
    let sent = preamble(7, true, [5; 16]);
    let mut hello = vec![22, 3, 1, 0, 3];
    hello.extend_from_slice(b"abc");
    let cases = [
        (packet(196_608, b"user\0x\0\0"), FirstPacket::Startup),
        (packet(CANCEL_REQUEST, &[0; 8]), FirstPacket::Cancel),
        (packet(CANCEL_REQUEST, &[0; 36]), FirstPacket::Cancel),
        (packet(SSL_REQUEST, &[]), FirstPacket::Ssl),
        (packet(GSSENC_REQUEST, &[]), FirstPacket::GssEncryption),
        (sent.encode().to_vec(), FirstPacket::Forward(sent)),
        (hello, FirstPacket::DirectTls),
    ];
    for (bytes, expected) in cases {
        assert_eq!(
            parse_first_packet(&bytes),
            Ok(Some((expected, bytes.len())))
        );
    }
}

#[test]
fn bad_lengths_are_refused_at_once() {
    for length in [0, 7, 10_001, 0x4745_5420, u32::MAX] {
        let refused = Err(ProtocolError::Length(length));
        assert_eq!(parse_first_packet(&length.to_be_bytes()), refused);
    }
    assert!(
        parse_first_packet(&[22, 3, 1, 0xff, 0xff]).is_err(),
        "a TLS record is 16 KiB at most"
    );
    assert!(
        parse_first_packet(&[22, 0, 0, 8, 0]).is_err(),
        "no TLS, and too long otherwise"
    );
}

#[test]
fn preambles_of_other_versions_are_refused() {
    let changed = |at: usize, byte| {
        let mut bytes = preamble(1, false, [5; 16]).encode().to_vec();
        bytes[at] = byte;
        bytes
    };
    let short = packet(REQUEST_CODE, &[0; 8]);
    for bytes in [changed(17, 2), changed(16, b'x'), short] {
        let found = parse_first_packet(&bytes);
        assert!(
            matches!(found, Err(ProtocolError::Preamble(_))),
            "{found:?}"
        );
    }
}

#[test]
fn clusters_have_different_tags() {
    let tag = |name: &str| ClusterTag::of(&ClusterId::from(name));
    assert_eq!(tag("a"), tag("a"));
    assert_ne!(tag("a"), tag("b"));
}

#[test]
fn error_response_has_correct_length_and_intact_fields() {
    let error = error_response("57P03", "why\0not");
    let length = u32::from_be_bytes([error[1], error[2], error[3], error[4]]);
    assert_eq!((error[0], length as usize), (b'E', error.len() - 1));
    let text = String::from_utf8_lossy(&error[5..]);
    assert_eq!(text, "SFATAL\0VFATAL\0C57P03\0Mwhynot\0\0");
    assert!(is_cannot_connect_now(&error));
    assert!(!is_cannot_connect_now(&error_response("28P01", "C57P03")));
    assert!(!is_cannot_connect_now(b"E"));
    assert!(!is_cannot_connect_now(b"R\0\0\0\x08C57P03\0"));
}

proptest! {
    #[test]
    fn preambles_survive_the_wire(epoch: u64, read_only: bool, tag: [u8; 16]) {
        let said = preamble(epoch, read_only, tag);
        let bytes = said.encode();
        for cut in 0..bytes.len() {
            prop_assert_eq!(parse_first_packet(&bytes[..cut]), Ok(None));
        }
        let found = parse_first_packet(&bytes);
        prop_assert_eq!(found, Ok(Some((FirstPacket::Forward(said), bytes.len()))));
    }
}

/// Protocols 3.0, 3.2 and 2.0, an invalid version, and every other request code.
const CODES: [u32; 8] = [
    196_608,
    196_610,
    131_072,
    u32::MAX,
    CANCEL_REQUEST,
    SSL_REQUEST,
    GSSENC_REQUEST,
    REQUEST_CODE,
];

/// A packet that matches its length field, with valid or nearly valid length and content.
fn any_packet() -> impl Strategy<Value = Vec<u8>> {
    let length = prop_oneof![
        4 => 8_u32..300,
        1 => 0_u32..12,
        1 => 9_990_u32..10_010,
        1 => Just(PREAMBLE_BYTES as u32),
    ];
    let byte = prop_oneof![Just(0_u8), Just(b'w'), any::<u8>()];
    (length, select(&CODES[..]), prop::collection::vec(byte, 64)).prop_map(
        |(length, code, content)| {
            let mut bytes = length.to_be_bytes().to_vec();
            bytes.extend(code.to_be_bytes());
            bytes.extend(content.iter().cycle().take(length as usize));
            bytes.truncate((length as usize).max(8));
            bytes
        },
    )
}

/// A preamble with one byte changed, or none.
fn any_preamble() -> impl Strategy<Value = Vec<u8>> {
    let whole = (any::<u64>(), any::<bool>(), any::<[u8; 16]>());
    let change = prop::option::of((8..PREAMBLE_BYTES, any::<u8>()));
    (whole, change).prop_map(|((epoch, read_only, tag), change)| {
        let mut bytes = preamble(epoch, read_only, tag).encode().to_vec();
        if let Some((at, byte)) = change {
            bytes[at] = byte;
        }
        bytes
    })
}

/// The start of a valid or nearly valid TLS ClientHello.
fn any_hello() -> impl Strategy<Value = Vec<u8>> {
    let major = prop_oneof![9 => Just(3_u8), 1 => any::<u8>()];
    let length = prop_oneof![6 => 0_u16..600, 1 => 16_380_u16..16_390, 1 => any::<u16>()];
    (major, 0_u8..5, length).prop_map(|(major, minor, length)| {
        let mut bytes = vec![TLS_HANDSHAKE, major, minor];
        bytes.extend(length.to_be_bytes());
        bytes.resize(bytes.len() + usize::from(length), 1);
        bytes
    })
}

/// An independent reference parser that follows the manual.
fn expected(bytes: &[u8]) -> Option<FirstPacket> {
    let length = u32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize;
    if bytes[0] == 22 {
        let record = usize::from(bytes[3]) * 256 + usize::from(bytes[4]);
        return (bytes[1] == 3 && record <= 16_384).then_some(FirstPacket::DirectTls);
    }
    if !(8..=10_000).contains(&length) {
        return None;
    }
    match (&bytes[4..8], &bytes[8..]) {
        ([4, 210, 22, 46], _) => Some(FirstPacket::Cancel),
        ([4, 210, 22, 47], _) => Some(FirstPacket::Ssl),
        ([4, 210, 22, 48], _) => Some(FirstPacket::GssEncryption),
        ([b'P', b'G', b'H', b'A'], sent) => {
            let known = matches!(
                (sent.len(), sent.get(9)),
                (28, Some(1)) | (80, Some(2)) | (40.., Some(3))
            ) && b"wr".contains(&sent[8]);
            let decoded = || Preamble {
                epoch: Epoch(u64::from_be_bytes(sent[..8].try_into().unwrap())),
                kind: match sent[8] {
                    b'w' => PortKind::ReadWrite,
                    _ => PortKind::ReadOnly,
                },
                cluster: ClusterTag(sent[12..28].try_into().unwrap()),
            };
            known.then(|| FirstPacket::Forward(decoded()))
        }
        (_, _) => Some(FirstPacket::Startup),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1024))]

    /// However it is split, a packet is recognized exactly at its last byte, without the bytes that
    /// follow. An invalid one may be rejected earlier, and stays rejected.
    #[test]
    fn each_first_packet_is_found_at_its_last_byte(
        bytes in prop_oneof![3 => any_packet(), 1 => any_preamble(), 1 => any_hello()],
        cuts: [Index; 8],
        rest in prop::collection::vec(any::<u8>(), 0..64),
    ) {
        let size = bytes.len();
        let whole = expected(&bytes);
        let mut cuts = cuts.map(|cut| cut.index(size)).to_vec();
        cuts.push(size - 1);
        cuts.sort_unstable();
        let mut refused = None;
        for cut in cuts {
            let found = parse_first_packet(&bytes[..cut]);
            match refused {
                Some(refused) => prop_assert_eq!(found, refused),
                None if found.is_err() => refused = Some(found),
                None => prop_assert_eq!(found, Ok(None)),
            }
        }
        let more = [&bytes[..], &rest[..]].concat();
        match (parse_first_packet(&more), whole) {
            (Ok(found), Some(packet)) => prop_assert_eq!(found, Some((packet, size))),
            (Err(_), None) => {}
            (found, whole) => prop_assert!(false, "{found:?}, and not {whole:?}"),
        }
        prop_assert!(whole.is_none() || refused.is_none());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(Some((_, size))) = parse_first_packet(&bytes) {
            prop_assert!(size <= bytes.len() && size <= FIRST_BYTES_MAX);
        }
    }
}
