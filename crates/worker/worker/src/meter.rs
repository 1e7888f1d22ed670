//! Adds up the samples of what one attempt uses.

use parking_lot::Mutex;
use raftgrid_proto::v1::Measurement;

/// One GPU at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GpuSample {
    /// As in `Gpu`.
    pub(crate) id: String,
    /// The share of the time in which a kernel ran, 0 to 100.
    pub(crate) percent: u32,
    pub(crate) memory_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// `None` before the first sample. The number is the sum of `gpu_percent` over all samples.
    state: Mutex<Option<(Measurement, u64)>>,
}

impl Meter {
    /// `memory_bytes` is `None` if the processes have ended.
    pub(crate) fn add_processes(&self, cpu_ms: u64, memory_bytes: Option<u64>) {
        let mut state = self.state.lock();
        let (sum, _) = state.get_or_insert_default();
        // The time of a process disappears with it, unless its parent waits for it.
        sum.cpu_ms = sum.cpu_ms.max(cpu_ms);
        sum.memory_bytes = memory_bytes.unwrap_or(0);
        sum.memory_peak_bytes = sum.memory_peak_bytes.max(sum.memory_bytes);
    }

    /// Takes the samples of the cards `ids`, which no other attempt has.
    pub(crate) fn add_gpus(&self, ids: &[String], all: &[GpuSample]) {
        let own: Vec<&GpuSample> = all.iter().filter(|sample| ids.contains(&sample.id)).collect();
        let mut state = self.state.lock();
        // Before its first process, an attempt only waits for its files.
        let Some((sum, percents)) =
            state.as_mut().filter(|_| !ids.is_empty() && own.len() == ids.len())
        else {
            return;
        };
        sum.gpu_samples += 1;
        sum.gpu_percent = own.iter().map(|sample| sample.percent).sum::<u32>() / own.len() as u32;
        *percents += u64::from(sum.gpu_percent);
        sum.gpu_mean_percent = (*percents / u64::from(sum.gpu_samples)) as u32;
        sum.gpu_memory_bytes = own.iter().map(|sample| sample.memory_bytes).sum();
        sum.gpu_memory_peak_bytes = sum.gpu_memory_peak_bytes.max(sum.gpu_memory_bytes);
    }

    pub(crate) fn read(&self) -> Option<Measurement> {
        self.state.lock().as_ref().map(|(sum, _)| sum.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_cards_count_and_peaks_stay() {
        let meter = Meter::default();
        let own = ["a".to_owned(), "b".to_owned()];
        let sample = |percents: [u32; 3]| {
            let card = |(id, percent): (&str, u32)| GpuSample {
                id: id.to_owned(),
                percent,
                memory_bytes: percent.into(),
            };
            meter.add_gpus(
                &own,
                &["a", "b", "other"].into_iter().zip(percents).map(card).collect::<Vec<_>>(),
            );
        };
        sample([1, 1, 1]);
        assert_eq!(meter.read(), None);
        meter.add_processes(700, Some(500));
        sample([100, 80, 7]);
        sample([20, 0, 7]);
        meter.add_gpus(&own, &[]);
        meter.add_processes(600, None);
        let sum = meter.read().expect("it has samples");
        assert_eq!((sum.cpu_ms, sum.memory_bytes, sum.memory_peak_bytes), (700, 0, 500));
        assert_eq!((sum.gpu_samples, sum.gpu_percent, sum.gpu_mean_percent), (2, 10, 50));
        assert_eq!((sum.gpu_memory_bytes, sum.gpu_memory_peak_bytes), (20, 180));
    }
}
