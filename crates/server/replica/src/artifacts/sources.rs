//! Adapts files and artifacts to the interfaces of the crate `aggregation`, which reads and writes
//! them in windows.

use std::cell::RefCell;
use std::sync::Arc;

use raftgrid_aggregation::{Sink, Source, SourceError, TrainError, ValidationError};
use raftgrid_base::panics::contain;
use raftgrid_fragments::{FragmentReader, FragmentStore, FragmentWriter};
use raftgrid_os::digest::{Algorithm, Hasher};

use crate::artifacts::joined::Joined;
use crate::artifacts::repairing_reader::RepairingReader;
use crate::artifacts::store::Artifacts;
use crate::ports::{CallError, Download};

/// Returns the error of this crate that caused an error of the crate `aggregation`.
pub(crate) fn call_error(error: &SourceError) -> CallError {
    error.cause::<CallError>().cloned().unwrap_or_else(|| CallError::Internal(error.to_string()))
}

/// Returns `Invalid`, unless bytes could not be read or written.
pub(crate) fn train_error(error: TrainError) -> CallError {
    error.source_error().map_or_else(|| CallError::Invalid(error.to_string()), call_error)
}

/// Why a user's tensors are refused.
#[derive(Debug)]
pub(crate) struct InvalidTensors(pub String);

/// Runs a reader of a user's tensors. The inner error says why they are invalid; a panic counts as
/// that. The outer error means that they could not be read.
pub(crate) fn read_tensors<T>(
    read: impl FnOnce() -> Result<T, ValidationError>,
) -> Result<Result<T, InvalidTensors>, CallError> {
    match contain(read) {
        Ok(Ok(found)) => Ok(Ok(found)),
        Ok(Err(error)) => error
            .source_error()
            .map_or_else(|| Ok(Err(InvalidTensors(error.to_string()))), |it| Err(call_error(it))),
        Err(panic) => Ok(Err(InvalidTensors(format!(
            "the reader of tensors panicked: {panic}; please report this bug"
        )))),
    }
}

fn check_length(
    read: Result<usize, CallError>,
    offset: u64,
    wanted: usize,
) -> Result<(), SourceError> {
    let read = read.map_err(SourceError::new)?;
    if read == wanted {
        return Ok(());
    }
    let end = offset + read as u64;
    let expected = offset + wanted as u64;
    let cause = format!("the file ends at byte {end}, but {expected} bytes were expected");
    Err(SourceError::new(CallError::Internal(cause)))
}

/// A finished file on this disk that belongs to no artifact yet.
#[derive(Clone)]
pub(crate) struct SpooledFile(pub Arc<FragmentReader>);

impl Source for SpooledFile {
    fn total_bytes(&self) -> u64 {
        self.0.total_bytes()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        let wanted = buffer.len();
        check_length(self.0.read_at(offset, buffer).map_err(CallError::from), offset, wanted)
    }
}

impl Download for SpooledFile {
    fn total_bytes(&self) -> u64 {
        self.0.total_bytes()
    }

    fn digest(&self) -> [u8; 32] {
        self.0.digest()
    }

    fn artifact_id(&self) -> u64 {
        self.0.artifact_id()
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        Ok(self.0.read_at(offset, buffer)?)
    }
}

/// A committed artifact. It stays readable when the cache drops it.
pub(crate) struct ArtifactSource {
    total_bytes: u64,
    download: RefCell<Joined<RepairingReader>>,
}

impl ArtifactSource {
    /// Downloads or decodes the artifact if it is not on this disk. Blocks.
    pub(crate) fn open(artifacts: &Arc<Artifacts>, artifact_id: u64) -> Result<Self, CallError> {
        Self::joined(artifacts, &[artifact_id])
    }

    /// Like `open`, for a file in several parts.
    pub(crate) fn joined(artifacts: &Arc<Artifacts>, parts: &[u64]) -> Result<Self, CallError> {
        let download = RepairingReader::joined(artifacts, parts)?;
        Ok(Self { total_bytes: download.total_bytes(), download: RefCell::new(download) })
    }
}

impl Source for ArtifactSource {
    fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        let wanted = buffer.len();
        check_length(self.download.borrow_mut().read_at(offset, buffer), offset, wanted)
    }
}

/// A complete file with its digest. It is deleted if it is dropped.
pub(crate) struct FinishedFile {
    pub writer: FragmentWriter,
    pub digest: [u8; 32],
}

impl FinishedFile {
    /// Its digest is a SHA-256.
    pub(crate) fn of(files: &FragmentStore, data: &[u8]) -> Result<Self, CallError> {
        let mut writer = files.create()?;
        writer.write(data)?;
        let digest = writer.finish(Some(data.len() as u64), None)?;
        Ok(Self { writer, digest })
    }

    pub(crate) fn spooled(&self) -> Result<SpooledFile, CallError> {
        Ok(SpooledFile(Arc::new(self.writer.reader()?)))
    }
}

/// A result of an aggregation. The file is created when its length is known.
pub(crate) struct OutputFile {
    files: FragmentStore,
    algorithm: Algorithm,
    /// The file and its length.
    begun: Option<(FragmentWriter, u64)>,
}

impl OutputFile {
    pub(crate) fn new(files: FragmentStore, algorithm: Algorithm) -> Self {
        Self { files, algorithm, begun: None }
    }

    /// Fails if the file was never begun, or does not have the length that was announced.
    pub(crate) fn finish(self) -> Result<FinishedFile, CallError> {
        let (mut writer, total_bytes) = self.begun.ok_or_else(not_begun)?;
        let digest = writer.finish(Some(total_bytes), None)?;
        Ok(FinishedFile { writer, digest })
    }
}

fn not_begun() -> CallError {
    CallError::Internal("the output file was never begun".to_owned())
}

impl Sink for OutputFile {
    fn begin(&mut self, total_bytes: u64) -> Result<(), SourceError> {
        let begun =
            self.files.create().map_err(|error| SourceError::new(CallError::from(error)))?;
        self.begun = Some((begun.hashed_with(self.algorithm), total_bytes));
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), SourceError> {
        let (writer, _) = self.begun.as_mut().ok_or_else(|| SourceError::new(not_begun()))?;
        writer.write_at(offset, data).map_err(|error| SourceError::new(CallError::from(error)))
    }
}

/// Computes a second digest of a file that is written in order.
pub(crate) struct HashedSink<'a> {
    pub sink: &'a mut dyn Sink,
    pub hasher: Hasher,
}

impl Sink for HashedSink<'_> {
    fn begin(&mut self, total_bytes: u64) -> Result<(), SourceError> {
        self.sink.begin(total_bytes)
    }

    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), SourceError> {
        self.hasher.update(data);
        self.sink.write_at(offset, data)
    }
}

#[cfg(test)]
mod tests {

    use raftgrid_aggregation::{
        Dtype, Inputs, Layout, Outputs, RoundRule, TensorSpec, aggregate, apply_update,
    };
    use raftgrid_fragments::FragmentStore;
    use raftgrid_proto::v1::{Combine, Optimizer};
    use sha2::{Digest, Sha256};

    use super::*;

    fn layout() -> Layout {
        let spec = |name: &str, dtype, shape: &[usize]| TensorSpec {
            name: name.to_owned(),
            dtype,
            shape: shape.to_vec(),
        };
        let tensors = vec![
            spec("layer.weight", Dtype::F32, &[400, 401]),
            spec("layer.bias", Dtype::F32, &[300]),
            spec("scale", Dtype::F64, &[77]),
            spec("nothing", Dtype::F32, &[0]),
        ];
        Layout::new(tensors).unwrap()
    }

    fn file(layout: &Layout, salt: u64) -> Vec<u8> {
        let mut state = salt;
        let mut value = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as f64 / (1_u64 << 30) as f64 - 1.0
        };
        let mut data = Vec::new();
        for spec in layout.tensors() {
            for _ in 0..spec.elements() {
                match spec.dtype {
                    Dtype::F32 => data.extend((value() as f32).to_le_bytes()),
                    Dtype::F64 => data.extend(value().to_le_bytes()),
                }
            }
        }
        layout.write_concatenated(&data).unwrap()
    }

    fn spooled(store: &FragmentStore, bytes: &[u8]) -> SpooledFile {
        let mut writer = store.create().unwrap();
        bytes.chunks(100_001).for_each(|part| writer.write(part).unwrap());
        writer.finish(Some(bytes.len() as u64), None).unwrap();
        SpooledFile(Arc::new(writer.reader().unwrap()))
    }

    /// The state of Adam has two slots, which are written side by side. The second round reads the
    /// state that the first one wrote.
    #[test]
    fn a_step_over_files_equals_the_step_in_memory() {
        let folder = tempfile::tempdir().unwrap();
        let store = FragmentStore::open(folder.path()).unwrap();
        let layout = layout();
        let mut optimizer = Optimizer::new();
        optimizer.set_algorithm("adam".to_owned());
        optimizer.set_learning_rate(0.01);
        optimizer.set_beta1(0.9);
        optimizer.set_beta2(0.99);
        optimizer.set_epsilon(1e-8);
        let mut model = file(&layout, 1);
        let mut state = None::<Vec<u8>>;
        for round in 0..2 {
            let rule = RoundRule::from_proto(&optimizer, &Combine::default(), round).unwrap();
            let update = file(&layout, round + 2);
            let expected =
                aggregate(&model, state.as_deref(), [(1.0, update.as_slice())], &optimizer)
                    .unwrap();
            let state_file = state.as_deref().map(|it| spooled(&store, it));
            let mut next_model = OutputFile::new(store.clone(), Algorithm::Sha256);
            let mut next_state = OutputFile::new(store.clone(), Algorithm::Sha256);
            apply_update(
                Inputs {
                    model: &spooled(&store, &model),
                    state: state_file.as_ref().map(|file| file as &dyn Source),
                },
                &spooled(&store, &update),
                &rule.optimizer,
                Outputs { model: &mut next_model, state: &mut next_state },
            )
            .unwrap();
            for (output, bytes) in [(next_model, &expected.model), (next_state, &expected.state)] {
                let FinishedFile { writer, digest } = output.finish().unwrap();
                assert_eq!(digest, <[u8; 32]>::from(Sha256::digest(bytes)), "round {round}");
                assert_eq!(writer.reader().unwrap().read_all().unwrap(), *bytes);
            }
            model = expected.model;
            state = Some(expected.state);
        }
    }

    #[test]
    fn a_short_or_corrupt_file_is_a_read_error_and_no_rejection() {
        let folder = tempfile::tempdir().unwrap();
        let store = FragmentStore::open(folder.path()).unwrap();
        let layout = layout();
        let bytes = file(&layout, 5);
        let good = spooled(&store, &bytes);
        assert!(good.read_at(bytes.len() as u64 - 1, &mut [0; 2]).is_err());
        let mut writer = store.create().unwrap();
        writer.write(&bytes).unwrap();
        writer.finish(None, None).unwrap();
        let corrupt = SpooledFile(Arc::new(writer.reader().unwrap()));
        let path = std::fs::read_dir(folder.path().join("incoming"))
            .unwrap()
            .next()
            .unwrap()
            .unwrap()
            .path();
        let mut changed = std::fs::read(&path).unwrap();
        changed[300_000] ^= 1;
        std::fs::write(&path, changed).unwrap();
        let read = read_tensors(|| {
            raftgrid_aggregation::check_model_source(&corrupt, &Default::default())
        });
        assert!(matches!(read, Err(CallError::Internal(_))), "{read:?}");
        let other = Layout::new(vec![TensorSpec {
            name: "w".to_owned(),
            dtype: Dtype::F32,
            shape: vec![1],
        }])
        .unwrap();
        let read = read_tensors(|| {
            raftgrid_aggregation::check_contribution_source(&other, &good, &Default::default())
        });
        assert!(matches!(&read, Ok(Err(why)) if why.0.contains("`w` is missing")), "{read:?}");
    }

    #[test]
    fn a_panic_of_a_reader_makes_the_tensors_invalid() {
        let read = read_tensors(|| -> Result<(), ValidationError> {
            panic!("contained: {}", raftgrid_base::panics::is_contained())
        });
        assert!(
            matches!(&read, Ok(Err(why)) if why.0.contains("panicked: contained: true")),
            "{read:?}"
        );
        assert!(!raftgrid_base::panics::is_contained());
    }
}
