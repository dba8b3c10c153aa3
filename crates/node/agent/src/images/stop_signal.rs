//! Determines the signal used to stop a container gracefully.

use k8s_openapi::api::core::v1::{Container, Pod};
use piecework_batch_api::extensions::STOP_SIGNAL_ANNOTATION;
use piecework_images::ImageConfig;

use super::Images;

/// The default stop signal.
pub const SIGTERM: i32 = libc::SIGTERM;
/// The signal sent when the grace period expires.
pub const SIGKILL: i32 = libc::SIGKILL;
/// First real-time signal available to applications (glibc reserves two).
const RTMIN: i32 = 34;
const RTMAX: i32 = 64;

/// Returns the container's `lifecycle.stopSignal`, falling back to the image's stop signal and then
/// SIGTERM.
pub async fn resolve(images: &Images, container: Option<&Container>, image: Option<&str>) -> i32 {
    if let Some(number) = container.and_then(find_configured) {
        return number;
    }
    if matches!(images, Images::Runtime(_)) {
        return piecework_runtime::IMAGE_STOP_SIGNAL;
    }
    let Some(image) = image.filter(|image| !image.is_empty()) else { return SIGTERM };
    match images.get(image).await {
        Ok(Some(image)) => {
            image.config.stop_signal.as_deref().and_then(parse_signal).unwrap_or(SIGTERM)
        }
        _ => SIGTERM,
    }
}

/// Like [`resolve`], for a known image. The result is always a signal number.
pub fn select(container: &Container, image: &ImageConfig) -> i32 {
    let of_image = || parse_signal(image.stop_signal.as_deref()?);
    find_configured(container).or_else(of_image).unwrap_or(SIGTERM)
}

/// Returns the signal that a client has passed on to the Pod's command.
pub fn find_requested(pod: &Pod) -> Option<i32> {
    parse_signal(pod.metadata.annotations.as_ref()?.get(STOP_SIGNAL_ANNOTATION)?)
}

fn find_configured(container: &Container) -> Option<i32> {
    parse_signal(container.lifecycle.as_ref()?.stop_signal.as_deref()?)
}

/// Parses a signal such as `SIGINT`, `INT`, `2` or `SIGRTMIN+3`.
fn parse_signal(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse::<i32>() {
        return (1..=RTMAX).contains(&number).then_some(number);
    }
    let name = if text.starts_with("SIG") { text.to_owned() } else { format!("SIG{text}") };
    let parse_realtime = |base: i32, offset: &str, sign: i32| {
        let offset = if offset.is_empty() { Some(0) } else { offset.get(1..)?.parse::<i32>().ok() };
        offset.map(|offset| base + sign * offset).filter(|number| (RTMIN..=RTMAX).contains(number))
    };
    if let Some(offset) = name.strip_prefix("SIGRTMIN") {
        return parse_realtime(RTMIN, offset, 1);
    }
    if let Some(offset) = name.strip_prefix("SIGRTMAX") {
        return parse_realtime(RTMAX, offset, -1);
    }
    name.parse::<nix::sys::signal::Signal>().ok().map(|signal| signal as i32)
}

#[cfg(test)]
mod tests {
    use super::parse_signal;

    #[test]
    fn parses_signal_names_and_numbers() {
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
        for (text, expected) in cases {
            assert_eq!(parse_signal(text), expected, "{text}");
        }
    }
}
