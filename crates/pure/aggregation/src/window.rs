//! Windows: ranges of a model's elements, numbered through its tensors in canonical order, and how
//! their bytes are read and written.

use std::ops::Range;
use std::sync::Arc;

use crate::source::{Sink, Source, SourceError};
use crate::tensor_file::{Layout, TensorSpec};

/// The part of one tensor that belongs to a window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Piece {
    /// Index of the tensor in canonical order.
    pub tensor: usize,
    /// Range of its elements.
    pub elements: Range<usize>,
}

#[derive(Debug)]
pub(crate) struct Window {
    pub pieces: Vec<Piece>,
    /// The pieces as one-dimensional tensors with their original names.
    pub layout: Arc<Layout>,
}

/// Splits a model into windows.
#[derive(Debug)]
pub(crate) struct Windows<'a> {
    model: &'a Layout,
    /// Index of each tensor's first element, followed by the total number of elements.
    firsts: Vec<usize>,
    at: usize,
    elements_max: usize,
    block_elements: usize,
}

impl<'a> Windows<'a> {
    /// All windows have `elements_max` elements, except the last one. A model without elements has
    /// one window without pieces.
    pub(crate) fn new(model: &'a Layout, elements_max: usize) -> Self {
        let firsts = first_elements(model);
        Self { model, firsts, at: 0, elements_max: elements_max.max(1), block_elements: 1 }
    }

    /// Extends each window to the end of a block. Each tensor consists of blocks of this size.
    pub(crate) fn with_whole_blocks(self, block_elements: usize) -> Self {
        Self { block_elements, ..self }
    }

    /// Returns the first border of a block at or after `element`.
    fn border_from(&self, element: usize) -> usize {
        let next = self.firsts.partition_point(|first| *first <= element);
        let Some(end) = self.firsts.get(next).copied() else { return element };
        let first = self.firsts[next - 1];
        end.min(first + (element - first).next_multiple_of(self.block_elements))
    }
}

/// Returns the index of each tensor's first element, followed by the total number of elements.
pub(crate) fn first_elements(model: &Layout) -> Vec<usize> {
    let ends = model.tensors().iter().scan(0, |end, spec| {
        *end += spec.elements();
        Some(*end)
    });
    std::iter::once(0).chain(ends).collect()
}

impl Window {
    /// `firsts` are the model's [`first_elements`].
    pub(crate) fn new(model: &Layout, firsts: &[usize], range: Range<usize>) -> Self {
        let mut pieces = Vec::new();
        let mut tensors = Vec::new();
        let mut tensor = firsts.partition_point(|first| *first <= range.start).saturating_sub(1);
        while tensor < model.tensors().len() && firsts[tensor] < range.end {
            let first = firsts[tensor];
            let end = firsts[tensor + 1];
            let from = range.start.max(first);
            let to = range.end.min(end);
            if from < to {
                let spec = &model.tensors()[tensor];
                pieces.push(Piece { tensor, elements: from - first..to - first });
                tensors.push(TensorSpec {
                    name: spec.name.clone(),
                    dtype: spec.dtype,
                    shape: vec![to - from],
                });
            }
            tensor += 1;
        }
        Self { pieces, layout: Arc::new(Layout::from_parts(tensors)) }
    }
}

impl Iterator for Windows<'_> {
    type Item = Window;

    fn next(&mut self) -> Option<Window> {
        let elements = *self.firsts.last().expect("the last entry is the total number of elements");
        let done = self.at > elements || (self.at == elements && elements > 0);
        if done {
            return None;
        }
        let end = self.border_from(elements.min(self.at.saturating_add(self.elements_max)));
        let window = Window::new(self.model, &self.firsts, self.at..end);
        self.at = if elements == 0 { 1 } else { end };
        Some(window)
    }
}

/// Reads ranges of a source into `buffer`, adjacent ones with a single read. Returns the place of
/// each range in `buffer`. The ranges must not overlap.
pub(crate) fn read_ranges(
    source: &dyn Source,
    wanted: &[Range<u64>],
    buffer: &mut Vec<u8>,
) -> Result<Vec<Range<usize>>, SourceError> {
    let mut order: Vec<usize> = (0..wanted.len()).collect();
    order.sort_by_key(|index| wanted[*index].start);
    let length =
        |range: &Range<u64>| usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
    buffer.resize(wanted.iter().map(length).sum(), 0);
    let mut places = vec![0..0; wanted.len()];
    let mut at = 0;
    let mut from = 0;
    for (position, index) in order.iter().enumerate() {
        let end = at + length(&wanted[*index]);
        places[*index] = at..end;
        at = end;
        let next = order.get(position + 1).map(|next| wanted[*next].start);
        if next != Some(wanted[*index].end) && from < at {
            let start = wanted[*index].end - (at - from) as u64;
            source.read_at(start, &mut buffer[from..at])?;
            from = at;
        }
    }
    Ok(places)
}

/// Joins adjacent (offset, length) ranges of a file. Returns the offset of each run, and its place
/// in the concatenated content of all ranges.
fn runs(ranges: impl IntoIterator<Item = (u64, usize)>) -> Vec<(u64, Range<usize>)> {
    let mut runs: Vec<(u64, Range<usize>)> = Vec::new();
    let mut at = 0;
    for (start, bytes) in ranges {
        match runs.last_mut() {
            Some((first, place)) if *first + place.len() as u64 == start => place.end += bytes,
            _ => runs.push((start, at..at + bytes)),
        }
        at += bytes;
    }
    runs
}

/// Fills `data` with the content of these (offset, length) ranges, one after the other.
pub(crate) fn read_concatenated(
    source: &dyn Source,
    ranges: impl IntoIterator<Item = (u64, usize)>,
    data: &mut [u8],
) -> Result<(), SourceError> {
    runs(ranges).into_iter().try_for_each(|(start, place)| source.read_at(start, &mut data[place]))
}

/// Writes `data`, which is the concatenated content of these (offset, length) ranges.
pub(crate) fn write_ranges(
    sink: &mut dyn Sink,
    ranges: impl IntoIterator<Item = (u64, usize)>,
    data: &[u8],
) -> Result<(), SourceError> {
    runs(ranges).into_iter().try_for_each(|(start, place)| sink.write_at(start, &data[place]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dtype::Dtype;

    fn model(sizes: &[usize]) -> Layout {
        let tensors = sizes.iter().enumerate();
        let spec = |(i, size): (usize, &usize)| TensorSpec {
            name: format!("{i:02}"),
            dtype: Dtype::F32,
            shape: vec![*size],
        };
        Layout::new(tensors.map(spec).collect()).expect("a valid layout")
    }

    #[test]
    fn windows_have_every_element_once_in_order_and_no_empty_piece() {
        for sizes in [&[0, 3, 0, 0, 5, 1, 0][..], &[1], &[7, 7], &[0, 0]] {
            let layout = model(sizes);
            for elements_max in 1..=layout.elements() + 1 {
                let mut found = Vec::new();
                for window in Windows::new(&layout, elements_max) {
                    assert!(window.layout.elements() <= elements_max);
                    assert_eq!(window.layout.tensors().len(), window.pieces.len());
                    for piece in window.pieces {
                        assert!(!piece.elements.is_empty());
                        found.extend(piece.elements.map(|element| (piece.tensor, element)));
                    }
                }
                let all = sizes
                    .iter()
                    .enumerate()
                    .flat_map(|(tensor, size)| (0..*size).map(move |i| (tensor, i)));
                assert_eq!(found, all.collect::<Vec<_>>());
            }
        }
        assert_eq!(
            Windows::new(&model(&[0]), 4).count(),
            1,
            "an empty model must still be checked once"
        );
    }

    struct Counted<'a>(&'a [u8], std::cell::Cell<usize>);

    impl Source for Counted<'_> {
        fn total_bytes(&self) -> u64 {
            self.0.total_bytes()
        }
        fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
            self.1.set(self.1.get() + 1);
            self.0.read_at(offset, buffer)
        }
    }

    #[test]
    fn adjacent_ranges_are_read_and_written_together() {
        let bytes: Vec<u8> = (0..40).collect();
        let source = Counted(&bytes, std::cell::Cell::new(0));
        let wanted = [8..12, 20..20, 0..4, 4..8, 30..33];
        let mut buffer = vec![9; 3];
        let places = read_ranges(&source, &wanted, &mut buffer).expect("within the file");
        for (range, place) in wanted.iter().zip(places) {
            assert_eq!(buffer[place], bytes[range.start as usize..range.end as usize]);
        }
        assert_eq!(source.1.get(), 2);
        assert!(read_ranges(&source, &[39..41, 0..1], &mut buffer).is_err());
        let mut out: Vec<u8> = Vec::new();
        write_ranges(&mut out, [(2, 2), (4, 1), (0, 2)], &[1, 2, 3, 4, 5])
            .expect("writing to memory works");
        assert_eq!(out, [4, 5, 1, 2, 3]);
    }
}
