//! The borders of a model's slices. They depend only on its layout.

use raftgrid_proto::limits::SCALE_BLOCK_ELEMENTS;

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
}
