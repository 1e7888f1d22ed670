//! The cores and the memory that the worker was given: the least of what the machine, its cgroups,
//! its affinity, Slurm and its own flags allow.

use std::fs;
use std::path::{Path, PathBuf};

use super::cgroup::ROOT;

/// Returns thousandths of a core. `most` is the worker's own setting.
pub(crate) fn cpu_milli(most: Option<u64>) -> u64 {
    let of_cgroups = cgroup_cpu_milli(Path::new(ROOT), &own_cgroups());
    let of_slurm = of_slurm("SLURM_CPUS_ON_NODE").map(|cores| cores * 1_000);
    [most, of_cgroups, of_slurm].into_iter().flatten().fold(affinity() * 1_000, u64::min)
}

/// Returns the number of cores on which this process may run. Libraries start as many threads.
pub(crate) fn affinity() -> u64 {
    rustix::thread::sched_getaffinity(None).map_or(1, |cores| cores.count().max(1).into())
}

/// `most` is the worker's own setting.
pub(crate) fn memory_bytes(most: Option<u64>, of_machine: u64) -> u64 {
    let per_core = of_slurm("SLURM_MEM_PER_CPU")
        .zip(of_slurm("SLURM_CPUS_ON_NODE"))
        .map(|(mib, cores)| mib * cores);
    let of_slurm =
        of_slurm("SLURM_MEM_PER_NODE").or(per_core).map(|mib| mib.saturating_mul(1 << 20));
    let of_cgroups = cgroup_memory_bytes(Path::new(ROOT), &own_cgroups());
    [most, of_cgroups, of_slurm].into_iter().flatten().fold(of_machine, u64::min)
}

/// Slurm sets these also if it doesn't enforce them. 0 means all.
fn of_slurm(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse::<u32>().ok().filter(|number| *number > 0).map(u64::from)
}

fn own_cgroups() -> String {
    fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// Returns the folders of the cgroups that limit this process, in version 1 and 2. `own` is the
/// content of /proc/self/cgroup.
fn folders(root: &Path, own: &str, controller: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for line in own.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let mount = match controllers {
            "" => root.to_owned(),
            _ if controllers.split(',').any(|name| name == controller) => root.join(controller),
            _ => continue,
        };
        found.extend(
            Path::new(path.trim_start_matches('/')).ancestors().map(|path| mount.join(path)),
        );
    }
    found
}

/// Returns the numbers in a file. `max` and `-1` mean no limit, and end them.
fn numbers(folder: &Path, name: &str) -> Vec<u64> {
    let text = fs::read_to_string(folder.join(name)).unwrap_or_default();
    text.split_whitespace().map_while(|word| word.parse().ok()).collect()
}

fn cgroup_memory_bytes(root: &Path, own: &str) -> Option<u64> {
    let limits = |folder: &PathBuf| {
        ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|it| numbers(folder, it))
    };
    folders(root, own, "memory").iter().flat_map(limits).flatten().min()
}

fn cgroup_cpu_milli(root: &Path, own: &str) -> Option<u64> {
    let limit = |folder: &PathBuf| {
        let files =
            ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"].map(|name| numbers(folder, name));
        let [quota, period] = files.concat()[..] else { return None };
        quota.saturating_mul(1_000).checked_div(period)
    };
    folders(root, own, "cpu").iter().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(own: &str, files: &[(&str, &str)]) -> (Option<u64>, Option<u64>) {
        let root = tempfile::tempdir().expect("a folder");
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("it has a folder")).expect("writable");
            fs::write(path, text).expect("writable");
        }
        (cgroup_cpu_milli(root.path(), own), cgroup_memory_bytes(root.path(), own))
    }

    #[test]
    fn the_lowest_limit_of_all_cgroups_above_the_worker_counts() {
        let version_2 = [
            ("pod/memory.max", "4096\n"),
            ("pod/cpu.max", "50000 100000\n"),
            ("pod/worker/memory.max", "max\n"),
            ("pod/worker/cpu.max", "max 100000\n"),
        ];
        assert_eq!(limits("0::/pod/worker\n", &version_2), (Some(500), Some(4_096)));
        assert_eq!(limits("0::/other\n", &version_2), (None, None));
        // A container sees its own cgroup at the mount point.
        let version_1 = [
            ("memory/memory.limit_in_bytes", "8192\n"),
            ("cpu/cpu.cfs_quota_us", "-1\n"),
            ("cpu/cpu.cfs_period_us", "100000\n"),
        ];
        assert_eq!(
            limits("4:memory:/docker/1\n3:cpu,cpuacct:/docker/1\n", &version_1),
            (None, Some(8_192))
        );
    }
}
