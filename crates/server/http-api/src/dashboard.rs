//! The files of the web dashboard. They are in `dashboard/`, and a browser runs them as they are.
//!
//! The pages call the HTTP API of their own origin. They work with the content security policy
//! `default-src 'self'`. `make ci` tests them in Chromium.

/// A file that the HTTP port serves to anyone. It has no data of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct File {
    /// Path of its URL, such as `/app.js`.
    pub path: &'static str,
    pub content_type: &'static str,
    pub content: &'static [u8],
}

const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! site_file {
    ($path:literal, $content_type:expr) => {
        File {
            path: $path,
            content_type: $content_type,
            content: include_bytes!(concat!("../dashboard", $path)),
        }
    };
}

/// All files. The pages differ only in the hash of the URL, so `/` is the only HTML.
pub const FILES: &[File] = &[
    File {
        path: "/",
        content_type: "text/html; charset=utf-8",
        content: include_bytes!("../dashboard/index.html"),
    },
    site_file!("/icon.svg", "image/svg+xml"),
    site_file!("/style.css", "text/css; charset=utf-8"),
    site_file!("/api.js", SCRIPT),
    site_file!("/app.js", SCRIPT),
    site_file!("/chart.js", SCRIPT),
    site_file!("/controls.js", SCRIPT),
    site_file!("/curves.js", SCRIPT),
    site_file!("/dom.js", SCRIPT),
    site_file!("/download.js", SCRIPT),
    site_file!("/failures.js", SCRIPT),
    site_file!("/format.js", SCRIPT),
    site_file!("/live.js", SCRIPT),
    site_file!("/paged-table.js", SCRIPT),
    site_file!("/query.js", SCRIPT),
    site_file!("/rounds.js", SCRIPT),
    site_file!("/scales.js", SCRIPT),
    site_file!("/session.js", SCRIPT),
    site_file!("/states.js", SCRIPT),
    site_file!("/waiting.js", SCRIPT),
    site_file!("/widgets.js", SCRIPT),
    site_file!("/pages/artifacts.js", SCRIPT),
    site_file!("/pages/calls.js", SCRIPT),
    site_file!("/pages/compare.js", SCRIPT),
    site_file!("/pages/definition.js", SCRIPT),
    site_file!("/pages/failure-list.js", SCRIPT),
    site_file!("/pages/job.js", SCRIPT),
    site_file!("/pages/jobs.js", SCRIPT),
    site_file!("/pages/nodes.js", SCRIPT),
    site_file!("/pages/overview.js", SCRIPT),
    site_file!("/pages/queues.js", SCRIPT),
    site_file!("/pages/sign-in.js", SCRIPT),
    site_file!("/pages/sweep.js", SCRIPT),
    site_file!("/pages/task-log.js", SCRIPT),
    site_file!("/pages/task.js", SCRIPT),
    site_file!("/pages/tasks.js", SCRIPT),
    site_file!("/pages/training.js", SCRIPT),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Returns the files in a folder of `dashboard/` and below it.
    fn paths_below(folder: &str) -> BTreeSet<String> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("dashboard{folder}"));
        let mut paths = BTreeSet::new();
        for entry in std::fs::read_dir(directory).expect("the folder exists").flatten() {
            let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
            if entry.path().is_dir() {
                paths.extend(paths_below(&path));
            } else {
                paths.insert(path);
            }
        }
        paths
    }

    #[test]
    fn every_file_of_the_site_is_served() {
        let name = |file: &File| if file.path == "/" { "/index.html" } else { file.path };
        let served: BTreeSet<String> = FILES.iter().map(name).map(str::to_owned).collect();
        assert_eq!(served, paths_below(""));
    }

    #[test]
    fn no_script_turns_text_into_markup() {
        for file in FILES {
            let text = String::from_utf8_lossy(file.content);
            for word in
                ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "DOMParser"]
            {
                assert!(
                    !text.contains(word),
                    "{} uses {word}; build elements with dom.js",
                    file.path
                );
            }
        }
    }
}
