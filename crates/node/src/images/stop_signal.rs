//! Which signal asks a container to end.
//!
//! In: the container, its image. Out: a signal number. Never: sends it.

use k8s_openapi::api::core::v1::Container;

use super::Images;

pub const SIGTERM: i32 = libc::SIGTERM;
pub const SIGKILL: i32 = libc::SIGKILL;
/// The real-time signals that programs may use (the C library keeps two for itself).
const RTMIN: i32 = 34;
const RTMAX: i32 = 64;

/// The container's own `lifecycle.stopSignal`, else its image's, else SIGTERM.
pub async fn polite(images: &Images, container: Option<&Container>, image: Option<&str>) -> i32 {
    let own = container.and_then(|container| container.lifecycle.as_ref()).and_then(|lifecycle| lifecycle.stop_signal.as_deref());
    if let Some(number) = own.and_then(number) {
        return number;
    }
    if matches!(images, Images::Runtime(_)) {
        return piecework_runtime::SIGNAL_OF_IMAGE;
    }
    let Some(image) = image.filter(|image| !image.is_empty()) else { return SIGTERM };
    match images.get(image).await {
        Ok(Some(image)) => image.config.stop_signal.as_deref().and_then(number).unwrap_or(SIGTERM),
        _ => SIGTERM,
    }
}

/// `SIGINT`, `INT`, `2`, `SIGRTMIN+3`.
fn number(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse::<i32>() {
        return (1..=RTMAX).contains(&number).then_some(number);
    }
    let name = if text.starts_with("SIG") { text.to_owned() } else { format!("SIG{text}") };
    let real_time = |base: i32, offset: &str, sign: i32| {
        let offset = if offset.is_empty() { Some(0) } else { offset.get(1..)?.parse::<i32>().ok() };
        offset.map(|offset| base + sign * offset).filter(|number| (RTMIN..=RTMAX).contains(number))
    };
    if let Some(offset) = name.strip_prefix("SIGRTMIN") {
        return real_time(RTMIN, offset, 1);
    }
    if let Some(offset) = name.strip_prefix("SIGRTMAX") {
        return real_time(RTMAX, offset, -1);
    }
    name.parse::<nix::sys::signal::Signal>().ok().map(|signal| signal as i32)
}

#[cfg(test)]
mod tests {
    use super::number;

    #[test]
    fn stop_signals() {
        let cases = [
            ("SIGINT", Some(2)),
            ("QUIT", Some(3)),
            ("15", Some(15)),
            ("0", None),
            ("SIGNOPE", None),
            ("37", Some(37)),
            ("SIGRTMIN+3", Some(37)),
            ("SIGRTMAX-1", Some(63)),
            ("SIGRTMIN", Some(34)),
            ("SIGRTMIN+31", None),
        ];
        for (text, wanted) in cases {
            assert_eq!(number(text), wanted, "{text}");
        }
    }
}
