//! Makes one folder of the folders that several ranks have stored as the same output.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::path::PathBuf;

use raftgrid_os::digest::Hasher;
use raftgrid_proto::outputs::variant_name;
use tar::{Archive, Builder, EntryType};

/// A tar file that grows by those of the ranks, the lowest first.
pub(super) struct FolderUnion {
    builder: Builder<BufWriter<File>>,
    /// The contents that each path has had so far.
    contents: BTreeMap<PathBuf, BTreeSet<Content>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Folder,
    Link(PathBuf),
    /// With its SHA-256.
    File(Vec<u8>),
}

impl FolderUnion {
    pub(super) fn new(target: File) -> Self {
        Self { builder: Builder::new(BufWriter::new(target)), contents: BTreeMap::new() }
    }

    /// A file that a lower rank has with other content gets the rank in its name.
    pub(super) fn add(&mut self, rank: u32, mut part: impl Read + Seek) -> io::Result<()> {
        part.rewind()?;
        let contents = contents(&mut part)?;
        part.rewind()?;
        for (entry, content) in Archive::new(part).entries()?.zip(contents) {
            let mut entry = entry?;
            let mut header = entry.header().clone();
            let mut path = entry.path()?.into_owned();
            let known = self.contents.entry(path.clone()).or_default();
            if known.contains(&content) {
                continue;
            }
            if !known.is_empty() {
                path = variant_name(&path.to_string_lossy(), rank).into();
            }
            match &content {
                Content::Link(target) => self.builder.append_link(&mut header, path, target)?,
                Content::Folder | Content::File(_) => {
                    self.builder.append_data(&mut header, path, &mut entry)?;
                }
            }
            known.insert(content);
        }
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<File> {
        let mut writer = self.builder.into_inner()?;
        writer.flush()?;
        let mut file = writer.into_inner()?;
        file.rewind().map(|()| file)
    }
}

fn contents(part: impl Read) -> io::Result<Vec<Content>> {
    let content = |entry: io::Result<tar::Entry<'_, _>>| {
        let mut entry = entry?;
        if entry.header().entry_type() == EntryType::Directory {
            return Ok(Content::Folder);
        }
        if let Some(target) = entry.link_name()? {
            return Ok(Content::Link(target.into_owned()));
        }
        let mut hasher = Hasher::sha256();
        io::copy(&mut entry, &mut hasher)?;
        Ok(Content::File(hasher.digest().to_vec()))
    };
    Archive::new(part).entries()?.map(content).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packed(files: &[(&str, &str)]) -> io::Cursor<Vec<u8>> {
        let mut builder = Builder::new(Vec::new());
        for (path, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            builder.append_data(&mut header, path, text.as_bytes()).expect("in memory");
        }
        io::Cursor::new(builder.into_inner().expect("in memory"))
    }

    #[test]
    fn equal_files_are_there_once_and_a_conflict_keeps_both() {
        let long = format!("out/{}", "n".repeat(150));
        let mut union = FolderUnion::new(tempfile::tempfile().expect("a file"));
        union.add(0, packed(&[("out/config", "c"), ("out/state", "0")])).expect("a tar");
        union
            .add(2, packed(&[("out/config", "c"), ("out/state", "2"), (&long, "l")]))
            .expect("a tar");
        let mut archive = Archive::new(union.finish().expect("writable"));
        let read = |entry: tar::Entry<'_, File>| {
            let path = entry.path().expect("a path").display().to_string();
            format!("{path}={}", io::read_to_string(entry).expect("text"))
        };
        let all = Vec::from_iter(archive.entries().expect("a tar").flatten().map(read));
        assert_eq!(
            all,
            ["out/config=c", "out/state=0", "out/state.rank-2=2", &format!("{long}=l")]
        );
    }
}
