//! The folders of `crates` are layers: a crate uses only its own folder and lower ones.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::source::{crates, metadata, root};

/// Lowest first.
const LAYERS: [&str; 9] =
    ["pure", "common", "storage", "network", "embed", "worker", "server", "tools", "testing"];

/// Returns the layer of the package in `folder`. Programs are above all layers.
fn layer(folder: &Path) -> usize {
    let parent = folder.parent().expect("a package is in a folder");
    if !parent.parent().is_some_and(|above| above.ends_with("crates")) {
        return LAYERS.len();
    }
    LAYERS
        .iter()
        .position(|name| parent.ends_with(name))
        .unwrap_or_else(|| panic!("{parent:?} is not in LAYERS"))
}

/// Returns the dependencies that lead to a higher layer. Those of tests don't count.
fn upward_dependencies(metadata: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for package in metadata["packages"].as_array().expect("metadata lists packages") {
        let manifest =
            Path::new(package["manifest_path"].as_str().expect("a package has a manifest"));
        let own = layer(manifest.parent().expect("a manifest is in a folder"));
        for dependency in package["dependencies"].as_array().expect("a package lists dependencies")
        {
            if dependency["kind"] != "dev"
                && dependency["path"].as_str().is_some_and(|path| layer(path.as_ref()) > own)
            {
                found.push(format!("{} uses {}", package["name"], dependency["name"]));
            }
        }
    }
    found
}

#[test]
fn no_crate_uses_a_higher_folder() {
    assert_eq!(upward_dependencies(&metadata()), Vec::<String>::new());
}

#[test]
fn the_use_of_a_higher_folder_is_found() {
    let found = |path: &str| {
        let dependency = json!({"name": "other", "kind": null, "path": path});
        let package = json!({
            "name": "a",
            "manifest_path": "/x/crates/storage/a/Cargo.toml",
            "dependencies": [dependency],
        });
        upward_dependencies(&json!({"packages": [package]})).len()
    };
    assert_eq!(
        ["/x/crates/pure/b", "/x/crates/storage/b", "/x/crates/network/b", "/x/bins/b"].map(found),
        [0, 0, 1, 1]
    );
}

#[test]
fn only_the_workspace_knows_where_a_crate_is() {
    for krate in crates() {
        let manifest =
            fs::read_to_string(krate.join("Cargo.toml")).expect("a package has a manifest");
        assert!(!manifest.contains("path = \".."), "{krate:?}: write `NAME.workspace = true`");
    }
}

#[test]
fn the_index_lists_every_crate_under_its_folder() {
    let index = fs::read_to_string(root().join("crates/README.md")).expect("crates has an index");
    let mut folder = "";
    let mut listed = Vec::new();
    for line in index.lines() {
        match line.split('`').collect::<Vec<_>>()[..] {
            ["## ", name, ..] => folder = name,
            ["| ", name, ..] => listed.push(root().join("crates").join(folder).join(name)),
            _ => {}
        }
    }
    assert!(
        listed.is_sorted_by_key(|krate| layer(krate)),
        "the index begins with the lowest folder"
    );
    let mut existing: Vec<_> =
        crates().into_iter().filter(|krate| layer(krate) < LAYERS.len()).collect();
    existing.sort();
    listed.sort();
    assert_eq!(listed, existing);
}
