//! The programs that run container images.

use std::str::FromStr;

use raftgrid_config::values::Malformed;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Podman,
    Apptainer,
}

impl Engine {
    const ALL: [Self; 2] = [Self::Podman, Self::Apptainer];

    /// Returns the first one that is in PATH.
    pub(crate) fn find() -> Option<Self> {
        let path = std::env::var_os("PATH")?;
        Self::ALL
            .into_iter()
            .find(|it| std::env::split_paths(&path).any(|folder| folder.join(it.name()).is_file()))
    }

    /// The name of its program.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Podman => "podman",
            Self::Apptainer => "apptainer",
        }
    }
}

impl FromStr for Engine {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        Self::ALL
            .into_iter()
            .find(|it| it.name() == text)
            .ok_or_else(|| Malformed::new("expected podman or apptainer"))
    }
}
