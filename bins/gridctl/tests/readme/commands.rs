//! Tests the commands in README.md and docs/.
//!
//! - `sh` blocks are run. The blocks of a page run in order, in one folder.
//! - `console` blocks don't run as they are written. Their verbs and flags are checked here, and
//!   `console.rs` runs those that one machine can run.
//! - `python` blocks with a first line `# FILE` are written to that file before later commands run.

use crate::markdown::{Block, blocks, inline_code, pages};
use crate::sandbox::{Sandbox, check_usage, python};

/// A page with `sh` blocks.
struct Page {
    path: &'static str,
    /// Its commands need a cluster that the page doesn't start.
    needs_cluster: bool,
    /// Checks what the commands printed and wrote.
    check: fn(&Sandbox, &str),
}

const KEYS: Page = Page {
    path: "docs/tutorial/store-keys.md",
    needs_cluster: false,
    // The read without a majority may still give the first value.
    check: |_, printed| assert!(printed.contains("\nwelcome"), "{printed}"),
};

const TUTORIAL: Page = Page {
    path: "docs/tutorial/train-your-own-model.md",
    needs_cluster: false,
    check: |_, printed| {
        assert_eq!((row(printed, "accepted"), row(printed, "lost")), ("1200", "0"), "{printed}");
        assert!(row(printed, "reproducible").starts_with("yes"), "{printed}");
        let alone = printed
            .split_once("sha256=")
            .expect("the script prints it")
            .1
            .split_whitespace()
            .next();
        assert!(row(printed, "model").ends_with(alone.expect("a hash")), "{printed}");
    },
};

const DEPLOY: Page = Page {
    path: "docs/how-to/deploy-by-hand.md",
    needs_cluster: false,
    check: |sandbox, _| {
        for file in ["ca.pem", "ca-key.pem", "node-1.pem", "node-2-key.pem", "node-3.pem"] {
            assert!(sandbox.path("certs").join(file).is_file(), "{file}");
        }
    },
};

const BACKUPS: Page = Page {
    path: "docs/how-to/back-up-and-restore.md",
    needs_cluster: true,
    check: |sandbox, _| {
        for replica in ["controld-1", "controld-2", "controld-3"] {
            assert!(sandbox.path("restored").join(replica).is_dir(), "{replica}");
        }
    },
};

const DIAGNOSE: Page = Page {
    path: "docs/how-to/diagnose.md",
    needs_cluster: true,
    check: |_, printed| assert!(printed.contains("raftgrid-debug/doctor.json"), "{printed}"),
};

const SECURE_REPLICAS: Page =
    Page { path: "docs/how-to/secure-replicas.md", needs_cluster: false, check: |_, _| () };

const CAMPAIGNS: Page =
    Page { path: "docs/internals/run-the-campaigns.md", needs_cluster: false, check: |_, _| () };

/// Defines `PAGES`, and a test for each page.
macro_rules! pages {
    ($($test:ident: $page:ident,)*) => {
        const PAGES: &[Page] = &[$($page),*];
        $(
            #[test]
            #[ignore = "needs the Python packages of `make test`"]
            fn $test() {
                run(&$page, Sandbox::new(&python()));
            }
        )*
    };
}

pages! {
    page_keys: KEYS,
    page_tutorial: TUTORIAL,
    page_deploy: DEPLOY,
    page_backups: BACKUPS,
    page_diagnose: DIAGNOSE,
    page_secure_replicas: SECURE_REPLICAS,
    page_campaigns: CAMPAIGNS,
}

/// Runs only where torch is installed.
const PYTORCH: Page = Page {
    path: "docs/tutorial/train-with-pytorch.md",
    needs_cluster: false,
    check: |_, printed| {
        assert_eq!((row(printed, "accepted"), row(printed, "lost")), ("40", "0"), "{printed}");
    },
};

/// Runs only where flwr is installed.
const FLOWER: Page = Page {
    path: "docs/tutorial/bring-your-own-code/flower.md",
    needs_cluster: false,
    check: |_, printed| {
        let digests: Vec<&str> =
            printed.lines().filter_map(|line| line.strip_prefix("arrays SHA-256")).collect();
        assert!(digests.len() == 2 && digests[0] == digests[1], "{printed}");
    },
};

/// `sh` blocks that don't run here: page and first command.
const NOT_RUN: &[(&str, &str)] = &[
    // `make test` runs this test.
    ("README.md", "make demo"),
    // It installs a package.
    ("docs/tutorial/bring-your-own-code/flower.md", ".venv/bin/pip install"),
    // ml-code/tests/integrations/test_loops_on_a_cluster.py runs these examples.
    (
        "docs/tutorial/bring-your-own-code/hugging-face.md",
        ".venv/bin/python ml-code/examples/pytorch/",
    ),
    (
        "docs/tutorial/bring-your-own-code/lightning.md",
        ".venv/bin/python ml-code/examples/pytorch/",
    ),
    ("docs/tutorial/fine-tune-a-language-model.md", ""),
];

/// Returns the value of a row in a table that a command printed.
pub fn row<'a>(printed: &'a str, name: &str) -> &'a str {
    let value = printed.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no row {name} in: {printed}")).trim()
}

fn is_run(page: &str, block: &Block) -> bool {
    block.language == "sh"
        && !NOT_RUN.iter().any(|(path, first)| *path == page && block.text.starts_with(first))
}

/// Runs the `sh` blocks of a page, after writing the files that it shows.
fn run(page: &Page, mut sandbox: Sandbox) {
    if page.needs_cluster {
        sandbox.run("gridctl dev up --detach");
    }
    let mut printed = String::new();
    for block in blocks(page.path) {
        if is_run(page.path, &block) {
            printed.push_str(&sandbox.run_block(&block));
        } else if let ("python", Some(file)) =
            (block.language.as_str(), block.first_line().strip_prefix("# "))
        {
            sandbox.write(file, &block.text);
        }
    }
    (page.check)(&sandbox, &printed);
}

#[test]
#[ignore = "needs PyTorch; the campaign `frameworks` runs it"]
fn campaign_the_commands_of_the_pytorch_tutorial_run() {
    let python = std::env::var_os("RAFTGRID_TORCH_PYTHON")
        .expect("RAFTGRID_TORCH_PYTHON names a Python with torch");
    run(&PYTORCH, Sandbox::new(python.as_ref()));
}

#[test]
#[ignore = "needs Flower; the campaign `frameworks` runs it"]
fn campaign_the_commands_of_the_flower_tutorial_run() {
    let python = std::env::var_os("RAFTGRID_FLOWER_PYTHON")
        .expect("RAFTGRID_FLOWER_PYTHON names a Python with flwr");
    run(&FLOWER, Sandbox::new(python.as_ref()));
}

#[test]
fn every_command_is_run_or_has_known_verbs_and_flags() {
    for page in pages() {
        let is_tested = PAGES.iter().chain([&PYTORCH, &FLOWER]).any(|tested| tested.path == page);
        for block in blocks(&page) {
            match block.language.as_str() {
                "sh" if is_run(&page, &block) => {
                    assert!(
                        is_tested,
                        "{page} has commands that no test runs; add it to PAGES:\n{}",
                        block.text
                    );
                }
                "sh" | "console" | "ini" => {
                    block.commands().iter().for_each(|line| check_usage(&page, line))
                }
                "" | "python" | "rust" | "toml" => {}
                other => panic!(
                    "{page}: use `sh` for commands that run in this test, else `console`, not \
                     `{other}`"
                ),
            }
        }
        // The reference shows forms of commands, such as `gridctl NOUN --help`.
        if !page.starts_with("docs/reference/") && !page.starts_with("docs/internals/decisions/") {
            inline_code(&page).iter().for_each(|code| check_usage(&page, code));
        }
    }
}
