//! Any bytes as a header, and as a record whose checksum is right.

use std::sync::Arc;

use fulmar_engine::Dictionary;
use fulmar_engine::flash::{Header, Location};

pub(crate) fn decode(input: &[u8]) {
    if let Ok(header) = Header::decode(input) {
        assert_eq!(Header::decode(&header.encode()), Ok(header));
    }
    let &[low, high, kind, ref stored @ ..] = input else {
        return;
    };
    let mut record = [&[0; 8], stored].concat();
    let dictionary = Dictionary::new(&input[..input.len().min(kind.into())]).map(Arc::new);
    let location = Location {
        position: 0,
        len: u16::from_le_bytes([low, high]).into(),
        stored_len: stored.len(),
        checksum: Location::checksum_of(&record),
        dictionary,
    };
    assert!(
        location
            .decode(&record)
            .is_none_or(|string| string.len() == location.len)
    );
    assert_eq!(location.decode(&record[..record.len() - 1]), None);
    let place = usize::from(kind) % record.len();
    record[place] ^= low.max(1);
    assert_eq!(location.decode(&record), None);
}
