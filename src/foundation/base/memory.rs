//! How much memory this process may use: the machine's, or less in a container or a limited systemd unit.

use std::path::Path;

/// The lowest limit in bytes; `None` if the system shows none.
pub fn limit() -> Option<u64> {
    lowest_limit(&|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn lowest_limit(read: &dyn Fn(&Path) -> String) -> Option<u64> {
    // A unit with `ProcSubset=pid` sees only the second file.
    let files = ["/proc/meminfo", "/sys/devices/system/node/node0/meminfo"];
    let machine = files.into_iter().find_map(|file| physical(&read(Path::new(file))));
    let mut limits: Vec<u64> = machine.into_iter().collect();
    for line in read(Path::new("/proc/self/cgroup")).lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (root, file) = match fields.next() {
            Some("") => ("/sys/fs/cgroup", "memory.max"),
            Some("memory") => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };
        // The limits of all ancestors apply, and a container may see its own group as the root.
        for group in
            Path::new(fields.next().unwrap_or_default().trim_start_matches('/')).ancestors()
        {
            limits.extend(read(&Path::new(root).join(group).join(file)).trim().parse::<u64>());
        }
    }
    limits.into_iter().min()
}

fn physical(meminfo: &str) -> Option<u64> {
    let (_, total) = meminfo.split_once("MemTotal:")?;
    total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_all_groups_applies() {
        for (groups, expected) in [
            ("", 8192),
            ("0::/", 8192),
            ("0::/pod/container", 3000),
            ("5:cpu:/pod\n4:memory:/docker/unseen\n0::/", 2000),
        ] {
            let read = |path: &Path| {
                String::from(match path.to_str().unwrap() {
                    "/proc/meminfo" => "MemTotal:    8 kB\nMemFree: 1 kB\n",
                    "/proc/self/cgroup" => groups,
                    "/sys/fs/cgroup/memory.max" => "max\n",
                    "/sys/fs/cgroup/pod/memory.max" => "3000\n",
                    "/sys/fs/cgroup/pod/container/memory.max" => "4000\n",
                    "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "2000\n",
                    _ => "",
                })
            };
            assert_eq!(lowest_limit(&read), Some(expected), "{groups}");
        }
    }
}
