//! Reads a log as the text that a container printed, across the files that it was rotated into.
//!
//! In: files in the CRI format and what the reader wants. Out: chunks of text through a channel; its bound slows the reading down to the
//! client.
//! Never: a partial line as if it were whole; more than `limitBytes`; a poll of the file, unless the kernel has no watch left.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::io::SeekFrom;
use std::path::Path;

use bytes::Bytes;
use piecework_api::pod::LOG_GAP;
use piecework_runtime::linux::watch::DirectoryWatch;
use tokio::io::{self, AsyncReadExt, AsyncSeekExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::backlog::{Backlog, Room};
use super::cri::{self, Stream};
use super::options::LogOptions;
use super::segments::{self, Part};
use super::tail::tail_start;
use crate::limits::{LOG_KEEP_PERIOD, LOG_LINE_BYTES, LOG_PERIOD, LOG_READ_BYTES, LOG_STALL_PATIENCE};

/// Sends the log until its end, or, following, until `ended` has resolved and everything was read. Also ends when the reader goes away.
/// `room`: for the files that are kept for a reader of the whole log.
pub async fn send_log(
    path: &Path,
    options: &LogOptions,
    room: &Room,
    ended: impl Future<Output = ()> + Send,
    output: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    // Watched before the first read, so that no change falls between.
    let directory = path.parent().unwrap_or(Path::new("."));
    // The file grows, or another one takes its place.
    let wanted = libc::IN_MODIFY | libc::IN_CLOSE_WRITE | libc::IN_MOVED_TO;
    let watch = if options.follow { if_any_left(DirectoryWatch::new(directory, wanted))? } else { None };
    send_watched(path, options, room, watch, ended, output).await
}

/// Instances and watches of inotify are counted per user, and others of this machine use them too.
pub(super) fn if_any_left<T>(made: io::Result<T>) -> io::Result<Option<T>> {
    match made {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENOSPC)) => Ok(None),
        made => made.map(Some),
    }
}

/// `watch`: on the directory of the log. Without one a followed log is looked at every `LOG_PERIOD`.
pub(super) async fn send_watched(
    path: &Path,
    options: &LogOptions,
    room: &Room,
    watch: Option<DirectoryWatch>,
    ended: impl Future<Output = ()> + Send,
    output: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    let (mut part, following) = begin(path, options.tail_lines, options.stream).await?;
    let room = (options.whole && options.follow).then_some(room);
    let mut reader =
        Reader { output, backlog: Backlog::new(path, &part, following), room, watch: watch.as_ref(), next_look: Instant::now() };
    let mut text = Text::new(options);
    let mut buffer = vec![0; LOG_READ_BYTES];
    let mut over = false;
    // Number of the last file that was begun.
    let mut begun = if options.tail_lines.is_some() { part.number } else { 0 };
    tokio::pin!(ended);
    loop {
        let has_gap = part.number.saturating_sub(std::mem::replace(&mut begun, part.number)) > 1;
        if has_gap && options.whole && !reader.takes(text.gap()).await? {
            return Ok(());
        }
        while let count @ 1.. = part.file.read(&mut buffer).await? {
            if !reader.takes(text.take(&buffer[..count])).await? || text.full() {
                return Ok(());
            }
        }
        if let Some(next) = reader.backlog.next() {
            part = next;
            continue;
        }
        // What follows it says that nothing more is written to this one: it is read to its end once more, then they are.
        if options.follow && reader.backlog.refill().await? {
            continue;
        }
        // Also while following, as upstream: the pieces of a progress bar are one line, which may take hours.
        let rest = text.unfinished();
        let may_wait = rest.is_empty();
        if !reader.takes(rest).await? || text.full() || over || !options.follow {
            return Ok(());
        }
        if !may_wait {
            continue;
        }
        tokio::select! {
            biased;
            () = output.closed() => return Ok(()),
            result = change(watch.as_ref()) => result?,
            // What was written before the end is still read.
            () = &mut ended => over = true,
        }
    }
}

/// Who gets the text, and what waits for it.
struct Reader<'a> {
    output: &'a mpsc::Sender<io::Result<Bytes>>,
    backlog: Backlog<'a>,
    /// None: nothing is kept for it.
    room: Option<&'a Room>,
    watch: Option<&'a DirectoryWatch>,
    next_look: Instant,
}

impl Reader<'_> {
    /// False: it has gone. While a chunk waits this uses up what the watch tells, so the file has to be read again afterwards.
    async fn takes(&mut self, chunk: Bytes) -> io::Result<bool> {
        if chunk.is_empty() {
            return Ok(true);
        }
        let mut sending = std::pin::pin!(self.output.send(Ok(chunk)));
        let Some(room) = self.room else { return Ok(sending.await.is_ok()) };
        let stalled = Instant::now() + LOG_STALL_PATIENCE;
        loop {
            let in_the_way = async {
                sleep_until(stalled).await;
                room.wanted.notified().await;
            };
            let changed = async {
                sleep_until(self.next_look).await;
                change(self.watch).await
            };
            tokio::select! {
                biased;
                () = in_the_way => break,
                result = changed => result?,
                sent = &mut sending => return Ok(sent.is_ok()),
            }
            if !self.backlog.keep(room).await && Instant::now() < stalled {
                room.wanted.notify_waiters();
            }
            self.next_look = Instant::now() + LOG_KEEP_PERIOD;
        }
        self.backlog.give_up();
        Ok(sending.await.is_ok())
    }
}

async fn change(watch: Option<&DirectoryWatch>) -> io::Result<()> {
    match watch {
        Some(watch) => watch.changed().await,
        None => {
            tokio::time::sleep(LOG_PERIOD).await;
            Ok(())
        }
    }
}

/// The first file that is wanted, at its place, and those that follow.
async fn begin(path: &Path, lines: Option<u64>, stream: Option<Stream>) -> io::Result<(Part, VecDeque<Part>)> {
    let mut parts = segments::all(path).await?;
    let (index, offset) = match lines {
        Some(lines) => tail_start(&mut parts, lines, stream).await?,
        None => (0, 0),
    };
    let mut parts: VecDeque<Part> = parts.into_iter().skip(index).collect();
    for part in &mut parts {
        part.file.seek(SeekFrom::Start(0)).await?;
    }
    let mut first = parts.pop_front().ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
    first.file.seek(SeekFrom::Start(offset)).await?;
    Ok((first, parts))
}

/// The end of a log as one text (for a termination message); `limit` bytes at most, cut at a character.
pub async fn last_bytes(path: &Path, lines: u64, limit: usize) -> io::Result<String> {
    let (mut part, mut parts) = begin(path, Some(lines), None).await?;
    let mut text = Text::new(&LogOptions::default());
    let mut buffer = vec![0; LOG_READ_BYTES];
    let mut last: Vec<u8> = Vec::new();
    loop {
        let count = part.file.read(&mut buffer).await?;
        if count == 0
            && let Some(next) = parts.pop_front()
        {
            part = next;
            continue;
        }
        let chunk = if count == 0 { text.unfinished() } else { text.take(&buffer[..count]) };
        last.extend_from_slice(&chunk);
        last.drain(..last.len().saturating_sub(limit));
        if count == 0 {
            break;
        }
    }
    let start = last.iter().position(|byte| byte & 0xC0 != 0x80).unwrap_or(last.len());
    Ok(String::from_utf8_lossy(&last[start..]).into_owned())
}

/// From lines of the file to lines of the container.
pub struct Text {
    options: LogOptions,
    /// Bytes that may still be given out.
    left: Option<u64>,
    /// The beginning of a line of the file whose end was not read yet.
    begun: Vec<u8>,
    /// Of each stream that is inside a line, what was not given out yet. Only the first piece of a line has a timestamp.
    pieces: BTreeMap<Stream, Vec<u8>>,
}

impl Text {
    pub fn new(options: &LogOptions) -> Self {
        Text { options: options.clone(), left: options.limit_bytes, begun: Vec::new(), pieces: BTreeMap::new() }
    }

    /// Nothing more may be given out.
    pub fn full(&self) -> bool {
        self.left == Some(0)
    }

    /// Text of the lines that are complete now.
    pub fn take(&mut self, bytes: &[u8]) -> Bytes {
        let mut text = Vec::with_capacity(bytes.len());
        let mut rest = bytes;
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let (line, tail) = rest.split_at(end);
            rest = &tail[1..];
            if self.begun.is_empty() {
                self.line(line, &mut text);
            } else {
                let mut whole = std::mem::take(&mut self.begun);
                whole.extend_from_slice(line);
                self.line(&whole, &mut text);
            }
        }
        self.begun.extend_from_slice(rest);
        self.cut(text)
    }

    /// What was printed without a line feed so far.
    pub fn unfinished(&mut self) -> Bytes {
        let mut text = Vec::new();
        self.pieces.values_mut().for_each(|piece| text.append(piece));
        self.cut(text)
    }

    /// Ends the lines that were begun, and says that others are missing here.
    fn gap(&mut self) -> Bytes {
        self.begun.clear();
        let lines = std::mem::take(&mut self.pieces).into_values().chain([LOG_GAP.into()]);
        self.cut(lines.flat_map(|line| line.into_iter().chain(*b"\n")).collect())
    }

    fn line(&mut self, line: &[u8], text: &mut Vec<u8>) {
        let Some(parsed) = cri::parse(line) else { return };
        if self.options.stream.is_some_and(|stream| stream != parsed.stream) {
            return;
        }
        if self.options.since.is_some_and(|since| parsed.timestamp().is_some_and(|time| time < since)) {
            return;
        }
        let timestamp = || if self.options.timestamps { [parsed.time.as_bytes(), b" "].concat() } else { Vec::new() };
        let mut piece = self.pieces.remove(&parsed.stream).unwrap_or_else(timestamp);
        if !parsed.partial {
            for part in [piece.as_slice(), parsed.content, b"\n"] {
                text.extend_from_slice(part);
            }
            return;
        }
        piece.extend_from_slice(parsed.content);
        if piece.len() > LOG_LINE_BYTES {
            text.append(&mut piece);
        }
        self.pieces.insert(parsed.stream, piece);
    }

    fn cut(&mut self, mut text: Vec<u8>) -> Bytes {
        if let Some(left) = &mut self.left {
            text.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= text.len() as u64;
        }
        Bytes::from(text)
    }
}
