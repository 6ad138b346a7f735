//! Lists of CPU numbers, in the kernel's format.

/// Formats a count with its noun: "1 shard", "2 shards".
pub fn counted(count: usize, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// Formats CPU numbers: "CPU 3", "CPUs 0,2,4-7".
pub fn cpu_list(cpus: &[usize]) -> String {
    format!(
        "{} {}",
        if cpus.len() == 1 { "CPU" } else { "CPUs" },
        cpu_ranges(cpus)
    )
}

/// Formats CPU numbers as the kernel does: "0,2,4-7".
pub fn cpu_ranges(cpus: &[usize]) -> String {
    let show = |run: &[usize]| {
        if let [first, .., last] = run {
            format!("{first}-{last}")
        } else {
            run[0].to_string()
        }
    };
    cpus.chunk_by(|one, next| one + 1 == *next)
        .map(show)
        .collect::<Vec<_>>()
        .join(",")
}

/// Parses that format. Returns `None` for an empty list, a repeated CPU, or one that does not fit
/// into an affinity mask.
pub fn parse_cpu_list(text: &str) -> Option<Vec<usize>> {
    let mut cpus = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first = first.trim().parse::<usize>().ok()?;
        let last = last.trim().parse::<usize>().ok()?;
        if first > last
            || last >= libc::CPU_SETSIZE as usize
            || cpus.iter().any(|cpu| (first..=last).contains(cpu))
        {
            return None;
        }
        cpus.extend(first..=last);
    }
    Some(cpus)
}
