//! Computes the memory limit and the memory in use from Linux's `/proc` and cgroup files, which the caller reads.

use std::path::{Component, Path, PathBuf};

use crate::input::MemoryUse;

/// Returns the contents of a file, or `None` if it cannot be read.
pub type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// The files with a cgroup's limits, in v2 and v1. Beyond `memory.high`, a process is throttled to a standstill.
const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
/// The fields of `memory.stat` that the kernel cannot reclaim without swap. The page cache is not among them.
const UNRECLAIMABLE_V1: &[&str] = &["total_rss", "total_shmem"];
const UNRECLAIMABLE_V2: &[&str] = &["anon", "shmem", "sock", "slab_unreclaimable", "kernel_stack", "pagetables"];

/// Remembers where the process's memory cgroup is.
#[derive(Default)]
pub struct Probe {
    /// The text of `/proc/self/cgroup` for which the directories were found.
    cgroups: String,
    /// The directories of the cgroup and of its visible ancestors, innermost first.
    directories: Vec<PathBuf>,
}

impl Probe {
    /// Measures the memory, given the value of `--memory-limit-bytes`. Returns `None` if `/proc` cannot be read. The
    /// limits are read each time, because a running container can be resized, and a process can be moved.
    pub fn measure(&mut self, read: Read<'_>, flag: i64) -> Option<MemoryUse> {
        let status = read("/proc/self/status".as_ref())?;
        // gVisor and Linux before 4.5 do not break the resident set down.
        let resident_kib = sum(&status, &["RssAnon:", "RssShmem:"]).or_else(|| sum(&status, &["VmRSS:"]))?;
        let own_bytes = (resident_kib + sum(&status, &["VmPTE:"]).unwrap_or(0)) << 10;
        if flag != 0 {
            return Some(MemoryUse { used_bytes: own_bytes, limit_bytes: flag.try_into().unwrap_or(0) });
        }
        if let Some(cgroups) = read("/proc/self/cgroup".as_ref()).filter(|cgroups| *cgroups != self.cgroups)
            && let Some(mounts) = read("/proc/self/mountinfo".as_ref())
        {
            *self = Probe { directories: directories(&cgroups, &mounts).unwrap_or_default(), cgroups };
        }
        // A limit of 0 is set for a moment, to make the kernel reclaim memory.
        let limit_of = |dir: &PathBuf| {
            let limits = LIMIT_FILES.iter().filter_map(|file| read(&dir.join(file))?.trim().parse::<u64>().ok());
            limits.filter(|bytes| *bytes > 0).min()
        };
        let own_limit = self.directories.first().and_then(limit_of);
        let stat = self.directories.iter().find_map(|dir| read(&dir.join("memory.stat"))).unwrap_or_default();
        // v1 reports the limit in force. It includes invisible ancestors, and excludes those without `use_hierarchy`.
        let inherited = sum(&stat, &["hierarchical_memory_limit"])
            .or_else(|| self.directories.iter().skip(1).filter_map(limit_of).min());
        let physical = read("/proc/meminfo".as_ref()).and_then(|text| Some(sum(&text, &["MemTotal:"])? << 10));
        let limit_bytes = [own_limit, inherited, physical].into_iter().flatten().min().unwrap_or(0);
        // Count the whole container's usage only if its own limit is the effective one. Under a wider limit, other
        // containers must not stop the cluster's writes.
        let container_bytes = sum(&stat, UNRECLAIMABLE_V1).or_else(|| sum(&stat, UNRECLAIMABLE_V2));
        let container_bytes = container_bytes.filter(|_| own_limit == Some(limit_bytes)).unwrap_or(0);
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
    let mounts: Vec<Mount<'_>> = mounts.lines().filter_map(Mount::parse).collect();
    let candidates = mounts.iter().enumerate().filter_map(|(index, mount)| {
        let is_wanted = match v1 {
            Some(_) => mount.kind == "cgroup" && has_memory(mount.options),
            None => mount.kind == "cgroup2",
        };
        let relative = Path::new(path).strip_prefix(&mount.root).ok().filter(|_| is_wanted)?;
        // A cgroup outside the process's cgroup namespace has a path such as `/../other` (cgroup_namespaces(7)).
        let is_below = !relative.components().any(|part| part == Component::ParentDir);
        let is_covered = mounts[index + 1..].iter().any(|later| later.point == mount.point);
        let directories: Vec<PathBuf> = relative.ancestors().map(|dir| mount.point.join(dir)).collect();
        is_below.then_some((!is_covered, directories))
    });
    // Of several mounts, the one that shows the most ancestors.
    let best = candidates.rev().max_by_key(|(is_visible, directories)| (*is_visible, directories.len()));
    best.map(|(_, directories)| directories)
}

/// A line of `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
struct Mount<'a> {
    /// The directory of the file system that is mounted.
    root: PathBuf,
    point: PathBuf,
    kind: &'a str,
    options: &'a str,
}

impl Mount<'_> {
    fn parse(line: &str) -> Option<Mount<'_>> {
        // The backslash is last, so that nothing is unescaped twice.
        const ESCAPES: [(&str, &str); 4] = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
        let unescape = |path: &str| ESCAPES.iter().fold(path.to_string(), |path, (from, to)| path.replace(from, to));
        let (mount, source) = line.split_once(" - ")?;
        let mut paths = mount.split(' ').skip(3).map(unescape).map(PathBuf::from);
        let kind = source.split(' ').next()?;
        let options = source.rsplit(' ').next()?;
        Some(Mount { root: paths.next()?, point: paths.next()?, kind, options })
    }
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
        measure_with(&mut Probe::default(), files, flag)
    }

    fn measure_with(probe: &mut Probe, files: &[(&str, &str)], flag: i64) -> (u64, u64) {
        let proc = [("/proc/self/status", "RssAnon:\t 2 kB\nRssFile:\t 9 kB\n"), ("/proc/meminfo", "MemTotal: 100 kB")];
        let read = |path: &Path| files.iter().chain(&proc).find(|it| path == Path::new(it.0)).map(|it| it.1.to_owned());
        let memory = probe.measure(&read, flag).expect("/proc is there");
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
        assert_eq!(with("5000\n", "0\n", 0), (3_210, 5_000));
        assert_eq!(measure(&[], 0), (2_048, 102_400));
        assert_eq!(measure(&[("/proc/self/status", "VmRSS:\t3 kB\n")], 0), (3_072, 102_400));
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

    #[test]
    fn v1_reports_which_limits_of_ancestors_apply() {
        let with = |root: &str, stat: &str| {
            let mounts = format!("3 0 0:3 {root} /cg{root} rw - cgroup none rw,cpu,memory\n");
            let files = [
                ("/proc/self/cgroup", "4:cpu,memory:/task/a\n"),
                ("/proc/self/mountinfo", &mounts),
                ("/cg/task/memory.limit_in_bytes", "5000\n"),
                ("/cg/task/a/memory.limit_in_bytes", "9000\n"),
                ("/cg/task/a/memory.stat", stat),
            ];
            measure(&files, 0)
        };
        assert_eq!(with("/task/a", "hierarchical_memory_limit 5000\ntotal_rss 3000\n"), (2_048, 5_000), "invisible");
        assert_eq!(with("/", "hierarchical_memory_limit 9000\ntotal_rss 3000\n"), (3_000, 9_000), "no hierarchy");
        assert_eq!(with("/", "total_rss 3000\n"), (2_048, 5_000), "not reported");
    }

    #[test]
    fn the_mount_that_shows_the_cgroup_with_most_ancestors_is_used() {
        let found = |cgroup: &str, mounts: &[&str]| {
            let mounts: Vec<String> = mounts.iter().map(|it| format!("2 1 0:2 {it} rw - cgroup2 none rw")).collect();
            directories(&format!("0::{cgroup}\n"), &mounts.join("\n")).unwrap_or_default()
        };
        assert_eq!(found("/a/b", &["/a/b /own", "/a /cg", "/a/bc /other"]), ["/cg/b", "/cg"].map(Path::new));
        assert_eq!(found("/a/b", &["/ /cg", "/a/b /cg"]), [Path::new("/cg")], "the first is covered");
        assert_eq!(found("/a\\x2db:c d", &[r"/a\134x2db:c\040d /c\011g\012\134040"]), [Path::new("/c\tg\n\\040")]);
        assert!(found("/../b", &["/ /cg"]).is_empty(), "the namespace's root is no ancestor");
        assert_eq!(found("/../b", &["/ /cg", "/.. /host"]), ["/host/b", "/host"].map(Path::new));
    }

    #[test]
    fn a_process_that_is_moved_gets_the_limit_of_its_new_cgroup() {
        let mut probe = Probe::default();
        for (cgroup, limit) in [("0::/a\n", 5_000), ("0::/b\n", 6_000)] {
            let limits = [("/cg/a/memory.max", "5000\n"), ("/cg/b/memory.max", "6000\n")];
            let files = [("/proc/self/cgroup", cgroup), V2[1], limits[0], limits[1]];
            assert_eq!(measure_with(&mut probe, &files, 0).1, limit);
        }
    }
}
