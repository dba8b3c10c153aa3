//! A line that shows whether all of it reached the disk.
//!
//! In: a line without its end. Out: that line and a second one with its CRC-32; the first again. Never: a mixture of two lines taken for
//! one, as a crash of the machine leaves it of a file that was being written over.

/// What to write. Anything may follow it in the file.
pub fn wrap(mut line: Vec<u8>) -> Vec<u8> {
    line.extend_from_slice(ending(&line).as_bytes());
    line
}

/// The line at the beginning of `content`, if it is as it was written.
pub fn whole(content: &[u8]) -> Option<&[u8]> {
    let (line, rest) = content.split_at(content.iter().position(|byte| *byte == b'\n')?);
    rest.starts_with(ending(line).as_bytes()).then_some(line)
}

fn ending(line: &[u8]) -> String {
    format!("\n{:08x}\n", crc32fast::hash(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whichever_sectors_reach_the_disk_it_is_one_line_or_the_other_or_none() {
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
            assert_eq!(whole(&files[1]), Some(&lines[1][..]));
            for reached in 0..1 << SECTORS {
                let torn = Vec::from_iter((0..SECTORS * SECTOR_BYTES).map(|at| files[reached >> (at / SECTOR_BYTES) & 1][at]));
                assert!(whole(&torn).is_none_or(|read| lines.iter().any(|line| line == read)), "{old_bytes}, {new_bytes}: {reached:08b}");
            }
        }
    }
}
