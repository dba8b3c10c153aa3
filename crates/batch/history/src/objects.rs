//! Large outputs in a bucket.
//!
//! An object is in the table `loose_files` from before its upload until an output refers to it,
//! and again once that is removed. So any server can finish a cleanup, and none lists the bucket.

use std::{
    fs::File,
    io::{self, Read},
};

use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt, future::try_join_all};
use piecework_content::{BlobStream, stream_file};
use tokio::runtime::Handle;

use crate::{Error, OutputReader, Result, SharedStorage, connection::Connection};

pub(crate) const CONCURRENT_REQUESTS: usize = 16;

/// Notes that an object is about to be uploaded.
pub(crate) fn reserve(db: &Connection, name: &str) -> Result<()> {
    db.execute("INSERT INTO loose_files VALUES (?, now() + interval '1 day')", [name]).map(drop)
}

/// Keeps a reserved object, for the output that this transaction adds.
pub(crate) fn adopt(db: &Connection, name: &str) -> Result<()> {
    match db.execute("DELETE FROM loose_files WHERE name = ? AND expires > now()", [name])? {
        0 => Err(Error::Unavailable("the upload of the output has expired".to_owned())),
        _ => Ok(()),
    }
}

/// Marks an object for deletion by the next [`crate::removal::erase`].
pub(crate) fn release(db: &Connection, name: &str) -> Result<()> {
    let sql = "INSERT INTO loose_files VALUES (?, '-infinity')
        ON CONFLICT (name) DO UPDATE SET expires = excluded.expires";
    db.execute(sql, [name]).map(drop)
}

pub(crate) fn upload(storage: &SharedStorage, name: &str, file: File) -> Result<()> {
    let size = file.metadata()?.len();
    Ok(storage.runtime.block_on(storage.outputs().write_stream(name, size, stream_file(file)))?)
}

/// Returns the size in bytes of an object, if it exists, and a reader from `offset`.
pub(crate) fn open(
    storage: &SharedStorage,
    name: &str,
    offset: u64,
) -> Result<Option<(u64, OutputReader)>> {
    let Some(blob) = storage.wait(storage.outputs().read_stream(name, offset))? else {
        return Ok(None);
    };
    let stream = blob.stream.fuse().boxed();
    let reader = ObjectReader { runtime: storage.runtime.clone(), stream, chunk: Bytes::new() };
    Ok(Some((blob.size, Box::new(reader))))
}

/// Returns the size in bytes of each object that exists.
pub(crate) fn measure(storage: &SharedStorage, names: &[String]) -> Result<Vec<Option<u64>>> {
    let bucket = storage.outputs();
    let mut sizes = Vec::new();
    for names in names.chunks(CONCURRENT_REQUESTS) {
        let entries = storage.wait(try_join_all(names.iter().map(|name| bucket.find(name))))?;
        sizes.extend(entries.into_iter().map(|entry| entry.map(|entry| entry.size)));
    }
    Ok(sizes)
}

struct ObjectReader {
    runtime: Handle,
    stream: BlobStream,
    chunk: Bytes,
}

impl Read for ObjectReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.runtime.block_on(self.stream.try_next())? else { return Ok(0) };
            self.chunk = chunk;
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
