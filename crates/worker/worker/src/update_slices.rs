//! Computes the next model from the slices of an update, which it fetches from their aggregators
//! (decision 0068). The simulator runs this code too.

use std::collections::VecDeque;

use crossbeam::channel::bounded;
use raftgrid_aggregation::slices::{
    Check, SliceClient, SliceError, Slicing, apply_slices, checksum, fetch_request, requests_ahead,
};
use raftgrid_aggregation::{Outputs, RoundRule, Source, SourceError, TrainError, model_layout};
use raftgrid_proto::v1::{SlicePort, UpdateSlices};

#[derive(Debug, thiserror::Error)]
#[error("slice {index} from {address}: {cause}")]
struct FetchError {
    index: usize,
    address: String,
    cause: SliceError,
}

/// Fails if one slice can't be fetched. The replicas have the whole update. Blocks.
pub fn apply(
    (model, state): (&dyn Source, Option<&dyn Source>),
    rule: &RoundRule,
    update: &UpdateSlices,
    aggregators: &dyn SliceClient,
    outputs: Outputs<'_>,
) -> Result<(), TrainError> {
    let slicing = Slicing::new(model_layout(model).map_err(TrainError::Model)?);
    let ports: Option<Vec<&SlicePort>> =
        update.places.iter().map(|at| update.aggregators.get(*at as usize)).collect();
    let fits =
        |ports: &Vec<_>| ports.len() == slicing.count() && update.checksums.len() == ports.len();
    let ports = ports.filter(fits).ok_or_else(|| SourceError::new(SliceError::Manifest))?;
    let ahead = requests_ahead(update.total_bytes, ports.len(), update.aggregators.len());
    let mut answers = VecDeque::new();
    let mut next = |index: usize, check: Check<'_>| {
        for (later, port) in
            ports.iter().enumerate().take(index + ahead).skip(index + answers.len())
        {
            let (sender, answer) = bounded(1);
            let request = fetch_request(&update.inputs_hash, later as u32);
            aggregators.call(port, request, Box::new(move |response| drop(sender.send(response))));
            answers.push_back(answer);
        }
        let answer = answers.pop_front().and_then(|answer| answer.recv().ok());
        let response = answer
            .unwrap_or_else(|| Err(SliceError::Unavailable("the call was dropped".to_owned())));
        let checked = response.map(|mut response| response.take_slice()).and_then(|slice| {
            check(&slice)?;
            if checksum(&slice) == update.checksums[index] {
                Ok(slice)
            } else {
                Err(SliceError::Checksum)
            }
        });
        checked.map_err(|cause| {
            SourceError::new(FetchError { index, address: ports[index].address.clone(), cause })
        })
    };
    apply_slices((model, state), rule, &slicing, &mut next, outputs, None)
}
