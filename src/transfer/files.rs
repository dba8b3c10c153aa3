//! Moves bundles of files between the bucket and the runner, as a node agent would.

use std::{collections::BTreeMap, env, fs::File, io, path::Path, sync::Arc, time::Duration};

use piecework_api::transfer::{DIRECTORY, Transfer};
use piecework_content::{Bucket, Digest, RetryingStore};
use piecework_jobs::limits::MAX_STORE_OUTAGE;
use piecework_runner::{
    handover::{
        OUTBOX_FILE, RECEIPT_FILE, REQUEST_FILE, lengthen_pause, read_number, write_receipt,
    },
    plan::UPLOAD_FILE,
};
use piecework_snapshot::{Bundle, Snapshot, store_bundle};

/// A short outage of the bucket must not cost an item its work.
const MAX_OUTAGE_AFTER_WORK: Duration = Duration::from_secs(300);

/// Opens the bucket with the transfer's keys, or else with the Pod's own identity.
#[allow(clippy::disallowed_methods)] // Objects expire in real time.
pub fn open_bucket(transfer: &Transfer) -> piecework_content::Result<Bucket> {
    // The container's variables must not send the keys elsewhere.
    let own = (env::vars_os().filter(|_| !transfer.has_keys()))
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut variables: BTreeMap<String, String> = own.collect();
    variables.extend(transfer.variables.clone());
    Ok(Bucket::open_with(&transfer.bucket, variables)?.with_renewal(jiff::Timestamp::now()))
}

/// Puts the snapshot `root` where the runner expects it.
pub async fn fetch_upload(bucket: &Bucket, root: &str) -> anyhow::Result<()> {
    let store = RetryingStore::new(Arc::new(bucket.clone()), MAX_STORE_OUTAGE);
    let snapshot = Snapshot::load(&store, &root.parse::<Digest>()?).await?;
    let bundle = File::create(Path::new(DIRECTORY).join(UPLOAD_FILE))?;
    Ok(snapshot.write_bundle(&store, bundle).await?)
}

/// Waits for the runner's only request, and returns the root of the files if they were stored.
pub async fn answer_request(bucket: &Bucket) -> io::Result<Option<Digest>> {
    let open =
        |name: &str| File::options().read(true).write(true).open(Path::new(DIRECTORY).join(name));
    let (requests, mut pause) = (open(REQUEST_FILE)?, Duration::ZERO);
    while read_number(&requests)? == 0 {
        pause = lengthen_pause(pause);
        tokio::time::sleep(pause).await;
    }
    let bundle = Arc::new(Bundle::open(open(OUTBOX_FILE)?)?);
    let store = RetryingStore::new(Arc::new(bucket.clone()), MAX_OUTAGE_AFTER_WORK);
    let stored = store_bundle(bundle, &store).await;
    let receipt = stored.map(|stored| stored.root).map_err(|error| error.to_string());
    write_receipt(&open(RECEIPT_FILE)?, read_number(&requests)?, receipt.clone())?;
    Ok(receipt.ok())
}
