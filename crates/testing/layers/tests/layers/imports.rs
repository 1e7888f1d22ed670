//! Checks the imports between the files of a crate. A folder imports only lower folders, and no
//! files import each other in a ring.
//!
//! The checks search the text for paths that begin with `crate::`, `super::` or `self::`. They
//! ignore comments, strings and tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::source::{code, crates, root, rust_files, without_tests};

/// Folders of a crate, lowest first. A file may import files of its own folder, of lower folders,
/// and files that are in none of these folders.
const FOLDERS: &[(&str, &[&str])] =
    &[("crates/server/replica", &["log", "artifacts", "training", "leader", "server"])];

/// The only rings, each with its crate and its sorted files.
const ALLOWED_RINGS: &[(&str, &str)] = &[
    // The rules are recursive: the end of a task can end its job, which stops its other tasks.
    ("state-machine", "commands/jobs/dag commands/jobs/job_end commands/tasks/lifecycle"),
    // The path of a round is about to be replaced.
    ("replica", "training/gradients training/initial_model training/uploads"),
];

/// A module by its path within the crate.
type Module = Vec<String>;
type Imports = BTreeMap<Module, BTreeSet<Module>>;

/// Returns the module of a source file. The path of the crate's root is empty.
fn module_of(file: &Path, src: &Path) -> Module {
    let path = file.strip_prefix(src).expect("it is below src").with_extension("");
    let mut parts: Module = path.iter().map(|part| part.to_string_lossy().into_owned()).collect();
    if parts.last().is_some_and(|last| matches!(last.as_str(), "mod" | "lib" | "main")) {
        parts.pop();
    }
    parts
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns all paths in the code of `module`, resolved from the crate's root.
fn named_paths(text: &str, module: &Module) -> Vec<Vec<String>> {
    let mut paths = Vec::new();
    for start in ["crate::", "super::", "self::"] {
        for (at, _) in text.match_indices(start) {
            if text[..at].chars().next_back().is_some_and(|c| is_word(c) || c == ':') {
                continue;
            }
            let mut path: Vec<String> = match start {
                "crate::" => Vec::new(),
                "self::" => module.clone(),
                _ => module[..module.len().saturating_sub(1)].to_vec(),
            };
            let rest: String = text[at + start.len()..]
                .split(';')
                .next()
                .unwrap_or_default()
                .chars()
                .take(600)
                .collect();
            collect(&rest, &mut path, &mut paths);
        }
    }
    paths
}

/// Adds every path in an expression such as `a::b::{c, d::e}`.
fn collect(text: &str, path: &mut Vec<String>, paths: &mut Vec<Vec<String>>) {
    let text = text.trim_start();
    if let Some(group) = text.strip_prefix('{') {
        let mut depth = 0;
        let mut from = 0;
        for (at, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth == 0 => {
                    collect(&group[from..at], &mut path.clone(), paths);
                    return;
                }
                '}' => depth -= 1,
                ',' if depth == 0 => {
                    collect(&group[from..at], &mut path.clone(), paths);
                    from = at + 1;
                }
                _ => {}
            }
        }
        return;
    }
    let word: String = text.chars().take_while(|c| is_word(*c)).collect();
    if word.is_empty() {
        return paths.push(path.clone());
    }
    if word == "super" {
        path.pop();
    } else {
        path.push(word.clone());
    }
    match text[word.len()..].strip_prefix("::") {
        Some(rest) => collect(rest, path, paths),
        None => paths.push(path.clone()),
    }
}

/// Returns the imports of each module.
fn imports_of(sources: &[(Module, String)]) -> Imports {
    let modules: BTreeSet<&Module> = sources.iter().map(|(module, _)| module).collect();
    let mut imports = Imports::new();
    for (module, text) in sources {
        let found = imports.entry(module.clone()).or_default();
        for path in named_paths(&without_tests(&code(text)), module) {
            let target = (1..=path.len())
                .rev()
                .map(|length| path[..length].to_vec())
                .find(|it| modules.contains(it));
            // A module may always import the modules that contain it.
            found.extend(target.filter(|target| !module.starts_with(target)));
        }
    }
    imports
}

fn sources_of(krate: &Path) -> Vec<(Module, String)> {
    let src = krate.join("src");
    rust_files(&src)
        .into_iter()
        .map(|file| {
            let text = fs::read_to_string(&file).expect("a source file can be read");
            (module_of(&file, &src), text)
        })
        .filter(|(module, _)| !module.iter().any(|part| part == "tests" || part == "test_fixture"))
        .collect()
}

fn reachable<'a>(imports: &'a Imports, from: &'a Module) -> BTreeSet<&'a Module> {
    let mut seen = BTreeSet::new();
    let mut next = vec![from];
    while let Some(module) = next.pop() {
        for target in imports.get(module).into_iter().flatten() {
            if seen.insert(target) {
                next.push(target);
            }
        }
    }
    seen
}

/// Returns the import cycles: groups of modules in which each reaches all others.
fn rings(imports: &Imports) -> Vec<Vec<Module>> {
    let reach: BTreeMap<&Module, BTreeSet<&Module>> =
        imports.keys().map(|module| (module, reachable(imports, module))).collect();
    let mut rings: BTreeSet<Vec<Module>> = BTreeSet::new();
    for (module, targets) in &reach {
        let ring: Vec<Module> = targets
            .iter()
            .filter(|target| reach.get(**target).is_some_and(|back| back.contains(module)))
            .map(|target| (*target).clone())
            .collect();
        if ring.len() > 1 {
            rings.insert(ring);
        }
    }
    rings.into_iter().collect()
}

/// Returns the imports that lead from a lower folder to a higher one.
fn climbs(imports: &Imports, folders: &[&str]) -> Vec<String> {
    let floor = |module: &Module| {
        let folder =
            module.first().and_then(|first| folders.iter().position(|folder| folder == first));
        folder.map_or(0, |at| at + 1)
    };
    let mut found = Vec::new();
    for (module, targets) in imports.iter().filter(|(module, _)| !module.is_empty()) {
        let higher = targets.iter().filter(|target| floor(target) > floor(module));
        found.extend(
            higher.map(|target| format!("{} imports {}", module.join("/"), target.join("/"))),
        );
    }
    found
}

#[test]
fn folders_have_one_direction() {
    for (krate, folders) in FOLDERS {
        let sources = sources_of(&root().join(krate));
        for folder in *folders {
            assert!(
                sources.iter().any(|(module, _)| module[..] == [folder.to_string()]),
                "{krate} has no {folder}"
            );
        }
        let found = climbs(&imports_of(&sources), folders);
        assert!(
            found.is_empty(),
            "{krate}: lower folders import higher ones:\n{}",
            found.join("\n")
        );
    }
}

#[test]
fn no_ring_of_imports() {
    let mut found = Vec::new();
    for krate in crates() {
        for ring in rings(&imports_of(&sources_of(&krate))) {
            let names: Vec<String> = ring.iter().map(|module| module.join("/")).collect();
            let names = names.join(" ");
            let is_allowed =
                ALLOWED_RINGS.iter().any(|(name, files)| krate.ends_with(name) && *files == names);
            if !is_allowed {
                found.push(format!("{}: {names}", krate.display()));
            }
        }
    }
    assert!(
        found.is_empty(),
        "the files of an import cycle must be merged or separated:\n{}",
        found.join("\n")
    );
}

#[test]
fn no_source_is_included_from_another_crate() {
    let mut found = Vec::new();
    for krate in crates() {
        for file in rust_files(&krate) {
            let text = fs::read_to_string(&file).expect("a source file can be read");
            for path in text
                .lines()
                .filter_map(|line| line.trim().strip_prefix("#[path = \"")?.strip_suffix("\"]"))
            {
                let folder = file.parent().expect("a file is in a folder");
                let included = folder.join(path).canonicalize().expect("what is included exists");
                if !included.starts_with(krate.canonicalize().expect("the crate exists")) {
                    found.push(format!("{} includes {path}", file.display()));
                }
            }
        }
    }
    assert!(
        found.is_empty(),
        "move code that several crates share to a crate of its own:\n{}",
        found.join("\n")
    );
}

#[test]
fn each_kind_of_breach_is_found() {
    let module = |path: &str| {
        path.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect::<Module>()
    };
    let sources = |files: &[(&str, &str)]| -> Vec<(Module, String)> {
        files.iter().map(|(path, text)| (module(path), (*text).to_owned())).collect()
    };
    let ring = sources(&[
        ("low/a", "use crate::high::{b::B, other};"),
        ("high/b", "// crate::low::c\nuse super::c::C;"),
        ("high/c", "fn f() { crate::low::a::g() }\n#[cfg(test)]\nmod tests { use crate::low::d; }"),
        ("low/d", "use crate::{high::{c, b}, low::a};"),
    ]);
    let imports = imports_of(&ring);
    assert_eq!(rings(&imports), [vec![module("high/b"), module("high/c"), module("low/a")]]);
    assert_eq!(
        climbs(&imports, &["low", "high"]),
        ["low/a imports high/b", "low/d imports high/b", "low/d imports high/c"]
    );
    assert!(climbs(&imports, &["high", "low"]).contains(&"high/c imports low/a".to_owned()));
}
