//! The modules of the node form layers, as the picture in `lib.rs` shows.

#![expect(clippy::disallowed_methods, reason = "this test reads the sources")]

use std::fs;
use std::path::{Path, PathBuf};

/// The names in each row of the picture, from the top.
fn rows() -> Vec<Vec<&'static str>> {
    let picture = include_str!("../src/lib.rs")
        .split("```")
        .nth(1)
        .expect("a picture");
    let rows = picture
        .lines()
        .filter_map(|line| line.strip_prefix("//!")?.split_once('|'));
    rows.map(|(names, _)| names.split_whitespace().collect())
        .collect()
}

fn sources(path: PathBuf) -> Vec<PathBuf> {
    match fs::read_dir(&path) {
        Ok(entries) => entries
            .flat_map(|entry| sources(entry.expect("an entry").path()))
            .collect(),
        Err(_) => path
            .extension()
            .is_some_and(|end| end == "rs")
            .then_some(path)
            .into_iter()
            .collect(),
    }
}

fn first_word(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
        .next()
        .unwrap_or_default()
}

#[test]
fn a_module_imports_only_from_the_rows_below_it() {
    let (root, rows) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), rows());
    let row_of = |name: &str| rows.iter().position(|row| row.contains(&name));
    let mut upwards = Vec::new();
    for path in sources(root.clone())
        .into_iter()
        .filter(|path| !path.ends_with("lib.rs"))
    {
        let file = path
            .strip_prefix(&root)
            .expect("inside")
            .display()
            .to_string();
        let (own, text) = (
            first_word(&file),
            fs::read_to_string(&path).expect("a source"),
        );
        assert!(row_of(own).is_some(), "the picture lacks {own}");
        let to_root = "super::".repeat(file.trim_end_matches("/mod.rs").split('/').count());
        for line in text
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"))
        {
            let relative = line
                .strip_prefix("use ")
                .and_then(|rest| rest.strip_prefix(&to_root));
            for used in line
                .split("crate::")
                .skip(1)
                .chain(relative)
                .map(first_word)
            {
                if used != own && row_of(used) <= row_of(own) {
                    upwards.push(format!("{file}: {line}"));
                }
            }
        }
    }
    assert_eq!(upwards, [""; 0]);
}
