//! Checks the links between the repository's files. `make book` checks the rendered book.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use piecework_fixture::repository;
use piecework_harness::host_test;

use super::page::Page;

fn locate(page: &Page) -> PathBuf {
    repository().join(&page.path).canonicalize().unwrap()
}

/// Returns the file that `target` names on `page`, if it exists.
fn resolve(page: &Page, target: &str) -> Option<PathBuf> {
    if target.is_empty() {
        return Some(locate(page));
    }
    locate(page).with_file_name(target).canonicalize().ok()
}

#[host_test]
fn links_and_anchors_exist() {
    let pages: BTreeMap<_, _> =
        Page::read_all().into_iter().map(|page| (locate(&page), page)).collect();
    let mut broken = Vec::new();
    for page in pages.values() {
        for link in page.links.iter().filter(|link| !link.contains("://")) {
            let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
            let exists = resolve(page, target).is_some_and(|file| {
                anchor.is_empty()
                    || pages.get(&file).is_some_and(|page| page.anchors.contains(anchor))
            });
            if !exists {
                broken.push(format!("{}: {link}", page.path));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[host_test]
fn summary_lists_every_page() {
    let summary = Page::read("docs/SUMMARY.md");
    let listed: BTreeSet<_> =
        summary.links.iter().filter_map(|link| resolve(&summary, link)).collect();
    let missing: Vec<_> = Page::read_all()
        .into_iter()
        .filter(|page| page.path.starts_with("docs/") && page.path != summary.path)
        .filter(|page| !listed.contains(&locate(page)))
        .map(|page| page.path)
        .collect();
    assert!(missing.is_empty(), "add these pages to docs/SUMMARY.md: {missing:#?}");
}
