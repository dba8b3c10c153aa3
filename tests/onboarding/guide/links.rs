//! Checks the links between the repository's files. `make book` checks the rendered book.

use std::{collections::BTreeMap, path::PathBuf};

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
fn every_page_is_in_one_table_of_contents() {
    let mut missing = Vec::new();
    for page in Page::read_all().into_iter().filter(|page| page.path.starts_with("docs/")) {
        let contents = Page::read(match page.path.split('/').nth(1) {
            Some("adr") => "docs/adr/README.md",
            Some("spec") => "docs/spec/README.md",
            _ => "docs/SUMMARY.md",
        });
        let mut listed = contents.links.iter().filter_map(|link| resolve(&contents, link));
        if page.path != contents.path && !listed.any(|file| file == locate(&page)) {
            missing.push(format!("{} in {}", page.path, contents.path));
        }
    }
    assert!(missing.is_empty(), "list these pages: {missing:#?}");
}
