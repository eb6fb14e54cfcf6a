//! The keys and values of the objects.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use detcd_core::seed::{draw, draw_below};

use super::{Error, KubeOptions, dump};

/// The prefix of all keys. It is as long as Kubernetes' `/registry/`, which the load must not overwrite.
pub const ROOT: &str = "/kubeload/";
/// The prefix of the objects that are filled, updated and listed.
pub const PODS: &str = "/kubeload/pods/";

const DEPLOYMENTS: u64 = 200;
const STATUS_BYTES: usize = 64;
const CREATED_BYTES: usize = 10_000;
const HEX: &[u8; 16] = b"0123456789abcdef";

enum Values {
    /// One template per deployment. A twentieth of each object is unique, and each update changes its status.
    Templated(Vec<Vec<u8>>),
    Random(usize),
    Dumped(Vec<dump::Object>),
}

impl Values {
    fn templated(bytes: usize) -> Values {
        let word = |word| -> String {
            let letter = |at| char::from(b'a' + draw_below(1, &[word, at], 26) as u8);
            (0..4 + draw_below(2, &[word], 14)).map(letter).collect()
        };
        let words: Vec<String> = (0..600).map(word).collect();
        let template = |deployment| {
            let mut text = Vec::new();
            while text.len() < bytes {
                let pick = |bound| draw_below(3, &[deployment, text.len() as u64, bound], bound) as usize;
                let [field, name, value] = [60, 200, 600].map(|bound| &words[pick(bound)]);
                let entry = format!(r#""f:{field}":{{"{name}":"{value}-{}"}},"#, pick(100));
                text.extend_from_slice(entry.as_bytes());
            }
            text.truncate(bytes);
            text
        };
        Values::Templated((0..DEPLOYMENTS).map(template).collect())
    }

    fn value(&self, seed: u64, object: u64, version: u32) -> Vec<u8> {
        let seed = draw(seed, &[object, version.into()]);
        match self {
            Values::Templated(templates) => {
                let mut value = templates[(object % DEPLOYMENTS) as usize].clone();
                let (length, mut state) = (value.len(), draw(4, &[object]));
                for (index, block) in value.chunks_mut(640).enumerate() {
                    fill_hex(&mut block[..(length / 20 - index * 32).min(32)], &mut state);
                }
                fill_random(&mut value[length.saturating_sub(STATUS_BYTES)..], seed);
                value
            }
            Values::Random(bytes) => {
                let mut value = vec![0; *bytes];
                fill_random(&mut value, seed);
                value
            }
            Values::Dumped(objects) => {
                let versions = &objects[object as usize % objects.len()].versions;
                // Start at the second newest version, so that a fill followed by one update ends on the newest.
                let mut value =
                    versions[(versions.len().saturating_sub(2) + version as usize) % versions.len()].to_vec();
                let copy = object / objects.len() as u64;
                if copy > 0 {
                    replace_ids(&mut value, copy);
                }
                value
            }
        }
    }
}

/// SplitMix64, which is several times cheaper than a [`draw`] for each word.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

fn fill_random(bytes: &mut [u8], mut state: u64) {
    let (words, rest) = bytes.as_chunks_mut::<8>();
    words.fill_with(|| next_random(&mut state).to_le_bytes());
    rest.fill_with(|| next_random(&mut state) as u8);
}

fn fill_hex(bytes: &mut [u8], state: &mut u64) {
    for chunk in bytes.chunks_mut(16) {
        let digits = next_random(state);
        for (index, byte) in chunk.iter_mut().enumerate() {
            *byte = HEX[(digits >> (4 * index)) as usize % 16];
        }
    }
}

/// Replaces UUIDs and digests, because exact copies would compress too well. Equal IDs stay equal within a copy.
fn replace_ids(value: &mut [u8], copy: u64) {
    for id in value.split_mut(|byte| !matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-')).filter(|id| id.len() >= 32) {
        let mut state = draw(copy, &[u64::from_le_bytes(*id.first_chunk().expect("it has 32 bytes"))]);
        id.split_mut(|byte| *byte == b'-').for_each(|digits| fill_hex(digits, &mut state));
    }
}

/// Generates the objects of one cluster.
pub struct Objects {
    values: Values,
    /// How many versions of each object have been generated.
    versions: Vec<AtomicU32>,
    created_values: Values,
    created: AtomicU64,
    picked: AtomicU64,
    /// Differs between processes, so that a second run on a cluster does not repeat the writes of the first.
    seed: u64,
}

impl Objects {
    pub fn new(options: &KubeOptions) -> Result<Objects, Error> {
        let generated = if options.random { Values::Random } else { Values::templated };
        let values = match &options.values_file {
            Some(path) => {
                Values::Dumped(dump::read(path).map_err(|error| format!("--values-file: {}: {error}", path.display()))?)
            }
            None => generated(options.value_bytes as usize),
        };
        Ok(Objects {
            values,
            versions: (0..options.objects).map(|_| AtomicU32::new(0)).collect(),
            created_values: generated(CREATED_BYTES),
            created: AtomicU64::new(0),
            picked: AtomicU64::new(0),
            seed: std::time::UNIX_EPOCH.elapsed()?.as_millis() as u64,
        })
    }

    pub fn count(&self) -> u64 {
        self.versions.len() as u64
    }

    pub fn key(&self, object: u64) -> Bytes {
        let Values::Dumped(objects) = &self.values else {
            return format!("{PODS}namespace-{:04}/pod-{object:09}", object % 1000).into();
        };
        let prefix = format!("{PODS}{}/", object as usize / objects.len());
        [prefix.as_bytes(), &objects[object as usize % objects.len()].key].concat().into()
    }

    /// Returns the key and the next value of `object`.
    pub fn update(&self, object: u64) -> (Bytes, Vec<u8>) {
        let version = self.versions[object as usize].fetch_add(1, Relaxed);
        (self.key(object), self.values.value(self.seed, object, version))
    }

    /// Returns the key and the next value of a random object.
    pub fn update_any(&self) -> (Bytes, Vec<u8>) {
        self.update(draw_below(self.seed, &[self.picked.fetch_add(1, Relaxed)], self.count()))
    }

    /// Returns the key and value of a new object, outside [`PODS`].
    pub fn create(&self) -> (Bytes, Vec<u8>) {
        let object = self.count() + self.created.fetch_add(1, Relaxed);
        let key = format!("{ROOT}jobs/namespace-{:04}/{:x}-{object:09}", object % 1000, self.seed);
        (key.into(), self.created_values.value(self.seed, object, 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differing(a: &[u8], b: &[u8]) -> usize {
        a.iter().zip(b).filter(|(a, b)| a != b).count()
    }

    #[test]
    fn versions_differ_in_their_status_and_replicas_in_a_twentieth() {
        let values = Values::templated(4_000);
        let from_first = |object, version| differing(&values.value(1, 0, 0), &values.value(1, object, version));
        assert!((60..=64).contains(&from_first(0, 1)));
        assert!((230..=264).contains(&from_first(DEPLOYMENTS, 0)));
        assert!(from_first(1, 0) > 3_500);
        for bytes in [8, 639, 640, 641] {
            assert_eq!(Values::templated(bytes).value(1, 0, 0).len(), bytes);
        }
    }

    #[test]
    fn random_values_change_entirely() {
        let values = Values::Random(1_003);
        assert!(differing(&values.value(1, 0, 0), &values.value(1, 0, 1)) > 990);
    }

    #[test]
    fn a_copy_of_a_dumped_object_has_its_own_id_in_every_version() {
        let versions = ["x", "y", "z"].map(|status| Bytes::from(format!("{status} {}", "0123-abc".repeat(5))));
        let values = Values::Dumped(vec![dump::Object { key: "k".into(), versions: versions.to_vec() }]);
        assert_eq!([values.value(1, 0, 0), values.value(1, 0, 1)], versions[1..]);
        assert!(differing(&values.value(1, 1, 0), &versions[1]) > 25);
        assert_eq!(differing(&values.value(1, 1, 0), &values.value(1, 1, 1)), 1);
    }
}
