//! The front end, which `npm run build` in `ui/` generates. It is public and contains no data.

use axum::{
    Router,
    routing::{MethodRouter, get},
};
use http::header::CONTENT_TYPE;

/// Returns the routes of the files. Any other path gets the page, which has its own router.
pub fn routes() -> Router {
    Router::new()
        .route("/app.js", serve("text/javascript", include_bytes!("../assets/app.js")))
        .route("/app.css", serve("text/css", include_bytes!("../assets/app.css")))
        .route("/icon.svg", serve("image/svg+xml", include_bytes!("../assets/icon.svg")))
        .fallback_service(serve("text/html", include_bytes!("../assets/index.html")))
}

fn serve(media_type: &'static str, content: &'static [u8]) -> MethodRouter {
    get(move || async move { ([(CONTENT_TYPE, format!("{media_type}; charset=utf-8"))], content) })
}
