//! Reads an account's expiry date from the shadow database, for which nix has no wrapper.

#![allow(unsafe_code)]

use std::{ffi::CString, mem::MaybeUninit, ptr, time::SystemTime};

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;
/// Holds the name and the password hash of any real entry.
const BUFFER_BYTES: usize = 16 << 10;

/// Returns whether the account's expiry date has come by `now`. An account whose shadow entry is
/// missing or unreadable has none.
pub fn has_expired(name: &str, now: SystemTime) -> bool {
    let today = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    // Programs disagree on the meaning of day 0; `login` takes it as no date.
    read_expiry_day(name).is_some_and(|day| (1..=today / SECONDS_PER_DAY).contains(&day))
}

/// Returns days since 1970.
fn read_expiry_day(name: &str) -> Option<u64> {
    let name = CString::new(name).ok()?;
    let mut entry = MaybeUninit::<libc::spwd>::uninit();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut found = ptr::null_mut();
    // SAFETY: Every pointer is valid for the call, and the length is the buffer's. Afterwards
    // `found` is null, or points to `entry`, which is then initialized.
    let day = unsafe {
        let entry = entry.as_mut_ptr();
        let length = buffer.len();
        libc::getspnam_r(name.as_ptr(), entry, buffer.as_mut_ptr(), length, &mut found);
        found.as_ref()?.sp_expire
    };
    day.try_into().ok()
}
