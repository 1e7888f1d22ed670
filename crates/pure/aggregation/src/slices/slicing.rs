//! The borders of a model's slices. They depend only on its layout.

use raftgrid_proto::limits::SCALE_BLOCK_ELEMENTS;
use raftgrid_proto::v1::{Slice, SumSliceRequest};

use super::pieces::parse;
use crate::dtype::Dtype;
use crate::limits::{SLICE_ELEMENTS_MAX, SLICES_MIN};
use crate::tensor_file::Layout;
use crate::window::{Window, Windows, first_elements};

#[derive(Debug)]
pub struct Slicing {
    model: Layout,
    firsts: Vec<usize>,
    /// The first element of each slice, followed by the total number of elements.
    borders: Vec<usize>,
}

impl Slicing {
    pub fn new(model: Layout) -> Self {
        let elements =
            model.elements().div_ceil(SLICES_MIN).clamp(SCALE_BLOCK_ELEMENTS, SLICE_ELEMENTS_MAX);
        let mut borders = vec![0];
        for window in Windows::new(&model, elements).with_whole_blocks(SCALE_BLOCK_ELEMENTS) {
            borders.push(borders[borders.len() - 1] + window.layout.elements());
        }
        Self { firsts: first_elements(&model), model, borders }
    }

    pub fn model(&self) -> &Layout {
        &self.model
    }

    /// Returns the number of slices, which is at least 1.
    pub fn count(&self) -> usize {
        self.borders.len() - 1
    }

    /// Panics unless `index` is below `count`.
    pub(super) fn window(&self, index: usize) -> Window {
        Window::new(&self.model, &self.firsts, self.borders[index]..self.borders[index + 1])
    }

    /// Returns a request that describes only the pieces of a slice. Panics like `window`.
    pub fn sum_request(&self, index: usize) -> SumSliceRequest {
        let layout = self.window(index).layout;
        SumSliceRequest {
            index: index as u32,
            elements: layout.tensors().iter().map(|spec| spec.elements() as u32).collect(),
            f64_pieces: layout.tensors().iter().filter(|spec| spec.dtype == Dtype::F64).count()
                as u32,
            ..SumSliceRequest::default()
        }
    }

    /// Returns whether the request describes a slice of this model.
    pub fn has_slice(&self, request: &SumSliceRequest) -> bool {
        let expected = ((request.index as usize) < self.count())
            .then(|| self.sum_request(request.index as usize));
        expected.is_some_and(|it| {
            it.elements == request.elements && it.f64_pieces == request.f64_pieces
        })
    }

    /// Returns whether `slice` has the shape of the slice with this index.
    pub fn fits(&self, index: usize, slice: &Slice) -> bool {
        index < self.count() && parse(&self.window(index).layout, slice).is_ok()
    }
}
