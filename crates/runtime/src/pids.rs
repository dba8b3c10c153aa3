//! The machine's process numbers, of which each thread takes one too, and how many of them Pods may take.
//!
//! In: `/proc/sys/kernel`. Out: counts. Never: all of them for Pods: nobody could log in then, and no container be executed in.

use std::fs;

/// One in so many parts of the machine's process numbers is not for Pods. The default threshold of eviction is the same share, so Pods that
/// have taken all the rest are found.
const RESERVED_PROCESS_PARTS: i64 = 10;

/// How many there are. Blocks, shortly.
pub fn capacity() -> Option<i64> {
    least(["pid_max", "threads-max"].map(|name| fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default()))
}

fn least(texts: [String; 2]) -> Option<i64> {
    texts.iter().filter_map(|text| text.trim().parse().ok()).min()
}

/// For all Pods together.
pub(crate) fn for_pods() -> Option<i64> {
    capacity().map(|all| all - all / RESERVED_PROCESS_PARTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_limit_that_can_be_read_counts() {
        for (texts, expected) in [(["32768\n", "1000\n"], Some(1000)), (["500\n", ""], Some(500)), (["", ""], None)] {
            assert_eq!(least(texts.map(str::to_owned)), expected, "{texts:?}");
        }
    }
}
