//! Checks that links between pages lead somewhere, and that the pages which other files cite exist.

use std::collections::BTreeSet;

use crate::expect_none;
use crate::source::{Source, root, tree};

/// The lines of a page outside its code blocks, numbered from 1.
fn prose(page: &Source) -> impl Iterator<Item = (usize, &str)> {
    let mut in_block = false;
    (1..).zip(page.text.lines()).filter(move |(_, line)| {
        in_block ^= line.starts_with("```");
        !in_block
    })
}

/// The anchors that GitHub gives to the headings of a page. A repeated heading gets a number.
fn anchors(page: &Source) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(page).filter(|(_, line)| line.starts_with('#')) {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let plain: String =
            heading.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect();
        let numbered = (1..).map(|number| format!("{plain}-{number}"));
        let free = std::iter::once(plain.clone()).chain(numbered).find(|anchor| !anchors.contains(anchor));
        anchors.extend(free);
    }
    anchors
}

/// The path from the root that `link` names on the page at `from`, or `None` if it leaves the repository.
fn resolve(from: &str, link: &str) -> Option<String> {
    if link.is_empty() {
        return Some(from.to_owned());
    }
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            _ => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// Relative links to a missing file or heading. The tree has only text files, so `exists` answers for the others.
fn broken_links(tree: &[Source], exists: impl Fn(&str) -> bool) -> Vec<String> {
    let leads_somewhere = |page: &Source, link: &str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let Some(path) = resolve(&page.path, file) else { return false };
        match tree.iter().find(|source| source.path == path) {
            Some(target) => anchor.is_empty() || anchors(target).contains(anchor),
            None => anchor.is_empty() && exists(&path),
        }
    };
    let mut offences = Vec::new();
    for page in tree.iter().filter(|source| source.path.ends_with(".md")) {
        for (number, line) in prose(page) {
            let links = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            for link in links.filter(|link| !link.contains("://") && !leads_somewhere(page, link)) {
                offences.push(format!("{}:{number}: {link}", page.path));
            }
        }
    }
    offences
}

/// Paths of pages of the manual, in any file, that the tree does not have.
fn missing_pages(tree: &[Source]) -> Vec<String> {
    let mut offences = Vec::new();
    // The tidy tests make up pages to test their own rules.
    for source in tree.iter().filter(|source| !source.path.starts_with("tests/tidy/")) {
        for (at, _) in source.text.match_indices("docs/") {
            let mut words = source.text[at..].split(|it: char| !it.is_ascii_alphanumeric() && !"/-_.".contains(it));
            let path = words.next().unwrap_or_default().trim_end_matches('.');
            let word_before = source.text[..at].rsplit(char::is_whitespace).next().unwrap_or_default();
            if path.ends_with(".md") && !word_before.contains("://") && !tree.iter().any(|page| page.path == path) {
                offences.push(format!("{}:{}: {path}", source.path, source.line_of(at)));
            }
        }
    }
    offences
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    expect_none("broken links", &broken_links(&tree(), |path| root().join(path).exists()));
}

#[test]
fn every_cited_page_exists() {
    expect_none("pages that do not exist", &missing_pages(&tree()));
}

#[test]
fn broken_links_and_missing_pages_are_found() {
    let page = "# 1.2 The `[a.b]` key\n## Go\n## Go\n```\n# Code\n[skipped](gone.md)\n```\n\
                [a](#12-the-ab-key) [b](#go-1) [c](../README.md) ![d](a.png) [e](https://example.com/docs/e.md)\n\
                [f](#code) [g](gone.md) [h](../../README.md) [i](../README.md#go)\n";
    let code = "// See docs/a.md.\nconst PAGE: &str = \"../docs/gone.md\";\n";
    let tree = [Source::new("README.md", ""), Source::new("docs/a.md", page), Source::new("sim/a.rs", code)];
    let expected =
        ["#code", "gone.md", "../../README.md", "../README.md#go"].map(|link| format!("docs/a.md:9: {link}"));
    assert_eq!(broken_links(&tree, |path| path == "docs/a.png"), expected);
    assert_eq!(missing_pages(&tree), ["sim/a.rs:2: docs/gone.md"]);
}
