"""The model and the local steps that all systems train. A step adds Gaussian noise, which is harder
to compress than real changes. It depends only on the round, the shard and the inner state."""

import numpy as np

TENSOR_VALUES = 1 << 21


class Trainer:
    """Holds the model. The tensors of `params` are views of `values`."""

    def __init__(self, args):
        self._args = args
        # Drawing new numbers in each step would take longer than a fast sync.
        self._noise = np.random.default_rng(0).standard_normal(
            2 * TENSOR_VALUES, np.float32
        ) * np.float32(0.001)
        self.values = np.empty(args.parameters, np.float32)
        starts = range(0, args.parameters, TENSOR_VALUES)
        self.params = {
            f"layer{n}": self.values[start : start + TENSOR_VALUES]
            for n, start in enumerate(starts)
        }
        for _, tensor, noise in self._with_noise(0):
            np.multiply(noise, np.float32(20), out=tensor)

    def first_state(self):
        """Returns an inner state of the size of Adam's, or None with --stateless."""
        if self._args.stateless:
            return None
        return {
            name: (np.zeros_like(tensor), np.zeros_like(tensor))
            for name, tensor in self.params.items()
        }

    def local_steps(self, round, shard, state):
        """Changes the model and `state` in place."""
        for name, tensor, noise in self._with_noise((1, round, shard)):
            if state is None:
                tensor -= noise
                continue
            first, second = state[name]
            first *= np.float32(0.5)
            first += noise
            second += noise * noise
            tensor -= first

    def _with_noise(self, seed):
        offsets = np.random.default_rng(seed).integers(TENSOR_VALUES, size=len(self.params))
        for (name, tensor), offset in zip(self.params.items(), offsets):
            yield name, tensor, self._noise[offset : offset + tensor.size]
