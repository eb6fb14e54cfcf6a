//! Fuzzes parsing a key file, and reading an encrypted data directory.

#![no_main]

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use detcd_core::Listing;
use detcd_core::backup::inspect;
use detcd_core::encryption::{Keyring, MasterKey};
use detcd_core::testing::cluster::Cluster;

/// The CRC-32C polynomial. XOR with it changes data, but not its checksum.
const POLYNOMIAL: u64 = 0x1_05ec_76f1;

fn keyring() -> Keyring {
    Keyring { active: Some(MasterKey::new(&[1; 32])), ..Keyring::default() }
}

static DISK: LazyLock<BTreeMap<String, Vec<u8>>> = LazyLock::new(|| {
    let mut cluster = Cluster::new(1, |config| config.wal_segment_bytes = 2 << 10);
    cluster.kill(0);
    cluster.keyrings.insert(0, keyring());
    cluster.open(0);
    cluster.run_ms(2_000);
    cluster.disks.remove(0)
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    detcd::fuzzing::key_file(data);
    let mut disk = DISK.clone();
    for &[file, high, low, mode] in data.as_chunks().0 {
        let bytes = disk.values_mut().nth(usize::from(file) % DISK.len()).expect("in range");
        let at = usize::from(u16::from_be_bytes([high, low])) % bytes.len().max(1);
        let mask = if mode < 64 { 1 } else { POLYNOMIAL } << (mode % 8);
        bytes[at..].iter_mut().zip(mask.to_le_bytes()).for_each(|(byte, mask)| *byte ^= mask);
    }
    let listing = Listing { files: disk.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect() };
    inspect(&listing, &keyring(), &|file, offset, len| {
        Ok(Bytes::from_iter(disk[file].iter().copied().skip(offset as usize).take(len as usize)))
    });
});
