//! Detects torn writes by following a line with its CRC-32.
//!
//! A host crash during an overwrite can leave a mix of old and new sectors.

/// Appends the checksum to `line`, which must not contain a newline. Padding may follow in the
/// file.
pub fn wrap(mut line: Vec<u8>) -> Vec<u8> {
    line.extend_from_slice(format_trailer(&line).as_bytes());
    line
}

/// Returns the first line of `content` if its checksum matches.
pub fn verify(content: &[u8]) -> Option<&[u8]> {
    let (line, rest) = content.split_at(content.iter().position(|byte| *byte == b'\n')?);
    rest.starts_with(format_trailer(line).as_bytes()).then_some(line)
}

fn format_trailer(line: &[u8]) -> String {
    format!("\n{:08x}\n", crc32fast::hash(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_write_yields_old_new_or_nothing() {
        const SECTOR_BYTES: usize = 512;
        const SECTORS: usize = 8;
        let file = |line: &[u8]| {
            let mut content = wrap(line.to_vec());
            content.resize(SECTORS * SECTOR_BYTES, b' ');
            content
        };
        for (old_bytes, new_bytes) in [(3600, 3600), (3600, 1020), (1020, 3600)] {
            let lines = [vec![b'o'; old_bytes], vec![b'n'; new_bytes]];
            let files = [file(&lines[0]), file(&lines[1])];
            assert_eq!(verify(&files[1]), Some(&lines[1][..]));
            for written_sectors in 0..1 << SECTORS {
                let torn =
                    Vec::from_iter((0..SECTORS * SECTOR_BYTES).map(|offset| {
                        files[written_sectors >> (offset / SECTOR_BYTES) & 1][offset]
                    }));
                assert!(
                    verify(&torn).is_none_or(|read| lines.iter().any(|line| line == read)),
                    "{old_bytes}, {new_bytes}: {written_sectors:08b}"
                );
            }
        }
    }
}
