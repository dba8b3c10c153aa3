//! A content-addressed store for images and files.
