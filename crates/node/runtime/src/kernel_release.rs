//! Parses kernel versions, ignoring distribution suffixes.

/// A kernel version as `(major, minor)`.
pub type KernelVersion = (u32, u32);

/// Returns the version of the running kernel, if it can be read.
pub fn current() -> Option<KernelVersion> {
    parse(&std::fs::read_to_string("/proc/sys/kernel/osrelease").ok()?)
}

/// Parses a release such as `6.1.0-13-amd64`, `5.12-rc1` or `5`.
pub fn parse(release: &str) -> Option<KernelVersion> {
    let mut numbers = release.split(|character: char| !character.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next().and_then(Result::ok).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn parses_releases() {
        let rows = [
            ("6.18.44-fc\n", Some((6, 18))),
            ("5.12-rc1", Some((5, 12))),
            ("5", Some((5, 0))),
            ("odd", None),
            ("", None),
        ];
        for (release, expected) in rows {
            assert_eq!(super::parse(release), expected, "{release}");
        }
    }
}
