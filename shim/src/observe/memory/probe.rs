//! Reads the memory limit and the memory in use from Linux's `/proc` and cgroup files.

use std::path::{Path, PathBuf};

use detcd_core::MemoryUse;

/// Returns the contents of a file, or `None` if it cannot be read.
pub(super) type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// The files with a cgroup's limits, in v2 and v1. Beyond `memory.high`, a process is throttled to a standstill.
const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
/// The fields of `memory.stat` that the kernel cannot reclaim without swap. The page cache is not among them.
const UNRECLAIMABLE_V1: &[&str] = &["total_rss", "total_shmem"];
const UNRECLAIMABLE_V2: &[&str] = &["anon", "shmem", "sock", "slab_unreclaimable", "kernel_stack", "pagetables"];

/// The directories of the process's memory cgroup and of its visible ancestors, innermost first.
pub(super) struct Probe(Vec<PathBuf>);

impl Probe {
    /// Finds the process's cgroup, if it has one.
    pub(super) fn new(read: Read<'_>) -> Probe {
        let files = read("/proc/self/cgroup".as_ref()).zip(read("/proc/self/mountinfo".as_ref()));
        Probe(files.and_then(|(cgroups, mounts)| directories(&cgroups, &mounts)).unwrap_or_default())
    }

    /// Measures the memory, given the value of `--memory-limit-bytes`. Returns `None` if `/proc` cannot be read. The
    /// limits are read each time, because a running container can be resized.
    pub(super) fn measure(&self, read: Read<'_>, flag: i64) -> Option<MemoryUse> {
        let own_bytes = sum(&read("/proc/self/status".as_ref())?, &["RssAnon:", "RssShmem:", "VmPTE:"])? << 10;
        if flag != 0 {
            return Some(MemoryUse { used_bytes: own_bytes, limit_bytes: flag.try_into().unwrap_or(0) });
        }
        let limit_of = |dir: &PathBuf| {
            LIMIT_FILES.iter().filter_map(|file| read(&dir.join(file))?.trim().parse::<u64>().ok()).min()
        };
        let limits: Vec<Option<u64>> = self.0.iter().map(limit_of).collect();
        let physical = read("/proc/meminfo".as_ref()).and_then(|text| Some(sum(&text, &["MemTotal:"])? << 10));
        let limit_bytes = limits.iter().flatten().copied().chain(physical).min().unwrap_or(0);
        // All of the member's own container counts. Neighbours under a wider limit must not stop the cluster's writes.
        let container = self.0.first().filter(|_| limits[0] == Some(limit_bytes));
        let stat = container.and_then(|dir| read(&dir.join("memory.stat"))).unwrap_or_default();
        let container_bytes = sum(&stat, UNRECLAIMABLE_V1).or_else(|| sum(&stat, UNRECLAIMABLE_V2)).unwrap_or(0);
        Some(MemoryUse { used_bytes: own_bytes.max(container_bytes), limit_bytes })
    }
}

/// Adds the numbers on the lines that begin with one of `names`, if there are any.
fn sum(text: &str, names: &[&str]) -> Option<u64> {
    let number = |line: &str| {
        let mut words = line.split_whitespace();
        if names.contains(&words.next()?) { words.next()?.parse::<u64>().ok() } else { None }
    };
    text.lines().filter_map(number).reduce(u64::saturating_add)
}

/// Maps the process's memory cgroup to directories. Where v1 and v2 are both mounted, v1 has the controller.
fn directories(cgroups: &str, mounts: &str) -> Option<Vec<PathBuf>> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let listed = || cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let v1 = listed().find(|(controllers, _)| has_memory(controllers));
    let (_, path) = v1.or_else(|| listed().find(|(controllers, _)| controllers.is_empty()))?;
    mounts.lines().find_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let is_wanted = match v1 {
            Some(_) => source.starts_with("cgroup ") && has_memory(source.rsplit(' ').next()?),
            None => source.starts_with("cgroup2 "),
        };
        let mut fields = mount.split(' ').skip(3).map(|field| field.replace("\\040", " ").replace("\\134", "\\"));
        let (root, mount_point) = (fields.next()?, PathBuf::from(fields.next()?));
        let relative = Path::new(path).strip_prefix(root).ok().filter(|_| is_wanted)?;
        Some(relative.ancestors().map(|dir| mount_point.join(dir)).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: [(&str, &str); 3] = [
        ("/proc/self/cgroup", "0::/pod/member\n"),
        ("/proc/self/mountinfo", "1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:2 / /cg rw shared:4 - cgroup2 cgroup2 rw\n"),
        ("/cg/pod/member/memory.stat", "anon 3000\nfile 90000\nanon_thp 7\nshmem 200\nsock 10\n"),
    ];

    /// Returns the use and the limit of a process of 2 KiB on a machine with 100 KiB.
    fn measure(files: &[(&str, &str)], flag: i64) -> (u64, u64) {
        let proc = [("/proc/self/status", "RssAnon:\t 2 kB\nRssFile:\t 9 kB\n"), ("/proc/meminfo", "MemTotal: 100 kB")];
        let read = |path: &Path| files.iter().chain(&proc).find(|it| path == Path::new(it.0)).map(|it| it.1.to_owned());
        let memory = Probe::new(&read).measure(&read, flag).expect("/proc is there");
        (memory.used_bytes, memory.limit_bytes)
    }

    #[test]
    fn the_lowest_limit_counts_and_the_page_cache_does_not() {
        let with = |own, pod, flag| {
            measure(&[&V2[..], &[("/cg/pod/member/memory.max", own), ("/cg/pod/memory.high", pod)]].concat(), flag)
        };
        assert_eq!(with("5000\n", "6000\n", 0), (3_210, 5_000));
        assert_eq!(with("max\n", "6000\n", 0), (2_048, 6_000));
        assert_eq!(with("max\n", "max\n", 0), (2_048, 102_400));
        assert_eq!(with("5000\n", "max\n", 7_000), (2_048, 7_000));
        assert_eq!(with("5000\n", "max\n", -1), (2_048, 0));
        assert_eq!(measure(&[], 0), (2_048, 102_400));
    }

    #[test]
    fn a_v1_container_finds_its_cgroup_at_the_mount_point() {
        let mounts = "1 0 0:1 / /cg/unified rw - cgroup2 cgroup2 rw\n\
                      2 0 0:2 /docker/a /cg/cpu rw - cgroup cgroup rw,cpu\n\
                      3 0 0:3 /docker/a /cg/memory rw - cgroup cgroup rw,memory\n";
        let with = |limit| {
            let files = [
                ("/proc/self/cgroup", "4:memory:/docker/a\n1:cpu:/docker/a\n0::/\n"),
                ("/proc/self/mountinfo", mounts),
                ("/cg/memory/memory.limit_in_bytes", limit),
                ("/cg/memory/memory.stat", "shmem 5\ntotal_cache 900\ntotal_rss 3000\ntotal_shmem 5\n"),
            ];
            measure(&files, 0)
        };
        assert_eq!(with("5000\n"), (3_005, 5_000));
        assert_eq!(with("9223372036854771712\n"), (2_048, 102_400));
    }
}
