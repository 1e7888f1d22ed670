"""Copies between a GPU and the host. Each test runs on a simulated GPU, and on a real one if there
is one."""

import collections
import types

import numpy as np
import pytest

from raftgrid._tensors import frozen, gpu_copies, tensor_file, torch_module

torch = pytest.importorskip("torch")


BUFFER_BYTES = 4096


class Stream:
    """Delays asynchronous copies as long as CUDA may. So an early read or reuse of the buffer gives
    wrong values."""

    def __init__(self):
        self.queue = []
        self.waits = 0
        self.buffers = 0

    def synchronize(self):
        self.waits += 1
        self.run()

    def run(self):
        queue = self.queue
        self.queue = []
        with torch._C.DisableTorchFunctionSubclass():
            for target, source in queue:
                target.copy_(source)

    def pinned(self, size_bytes):
        self.buffers += 1
        return torch.full((size_bytes,), 0x55, dtype=torch.uint8)


class Simulated(torch.Tensor):
    """A tensor on the simulated GPU. It refuses to be widened, and to be copied in any other
    way."""

    is_cuda = True
    stream = Stream()

    @classmethod
    def __torch_function__(cls, function, kinds, args=(), kwargs=None):
        name = function.__name__
        assert name not in ("cpu", "numpy", "float"), name
        if name != "copy_":
            return super().__torch_function__(function, kinds, args, kwargs)
        assert args[0].dtype == args[1].dtype
        assert (kwargs or {}).get("non_blocking") or all(each.is_cuda for each in args)
        cls.stream.queue.append(args)
        return args[0]


@pytest.fixture
def simulated(monkeypatch):
    monkeypatch.setattr(Simulated, "stream", stream := Stream())
    monkeypatch.setattr(gpu_copies, "_pinned", stream.pinned)
    monkeypatch.setattr(torch.accelerator, "current_stream", lambda device: stream)
    monkeypatch.setattr(gpu_copies, "_is_on_gpu", lambda tensor: tensor.is_cuda)
    return types.SimpleNamespace(
        put=lambda tensor: tensor.clone().as_subclass(Simulated),
        get=lambda tensor: tensor.as_subclass(torch.Tensor),
        stream=stream,
    )


@pytest.fixture(autouse=True)
def small_buffer(monkeypatch):
    monkeypatch.setattr(gpu_copies, "STAGING_BYTES", BUFFER_BYTES)
    monkeypatch.setattr(gpu_copies, "_idle", collections.deque(maxlen=1))


@pytest.fixture(params=["simulated", "cuda"])
def gpu(request):
    if request.param == "simulated":
        return request.getfixturevalue("simulated")
    if not torch.cuda.is_available():
        pytest.skip("needs CUDA")
    return types.SimpleNamespace(put=torch.Tensor.cuda, get=torch.Tensor.cpu)


def module(put=lambda tensor: tensor, seed=0):
    """Has tensors that are larger than the buffer, odd, empty, scalar and not contiguous, with
    gradients."""
    torch.manual_seed(seed)
    made = torch.nn.Module()
    for dtype in torch.bfloat16, torch.float16, torch.float32, torch.float64:
        for number, shape in enumerate([(3,), (70, 50), (), (0, 2), (2, 3, 4, 5)]):
            layout = torch.channels_last if len(shape) == 4 else torch.contiguous_format
            value, gradient = (
                put(torch.randn(shape).to(dtype, memory_format=layout)) for _ in range(2)
            )
            made.register_parameter(f"{dtype}_{number}"[6:], parameter := torch.nn.Parameter(value))
            parameter.grad = gradient
    made.register_buffer("count", put(torch.randint(99, (3,))))
    made.register_buffer("mask", put(torch.rand(5) > 0.5))
    return made


def test_models_and_gradients_have_the_bits_of_the_cpu(gpu):
    def files(made):
        model = torch_module.values(made)
        gradients = torch_module.gradients(made, model, ())
        return tensor_file.to_bytes(model), tensor_file.to_bytes(gradients)

    assert files(module(gpu.put)) == files(module())


def test_a_loaded_model_has_the_bits_of_the_cpu(gpu):
    model = {
        name: np.asarray(array / 3) for name, array in torch_module.values(module(seed=1)).items()
    }
    on_gpu = module(gpu.put)
    on_cpu = module()
    for each in on_gpu, on_cpu:
        torch_module.fill(each, model)
    for name, tensor in on_gpu.state_dict().items():
        assert torch.equal(gpu.get(tensor), on_cpu.state_dict()[name]), name


def test_frozen_tensors_have_the_bits_of_the_cpu(gpu):
    on_gpu, on_cpu = (dict(each.state_dict()) for each in (module(gpu.put), module()))
    assert bytes(frozen.FrozenFile(on_gpu)) == bytes(frozen.FrozenFile(on_cpu))
    assert [mark[-1] for mark in frozen._marks(on_gpu).values()] == [
        it[-1] for it in frozen._marks(on_cpu).values()
    ]


def test_the_host_waits_once_for_each_full_buffer(simulated):
    small = {str(number): simulated.put(torch.ones(16)) for number in range(60)}
    torch_module.arrays(small)
    assert simulated.stream.waits == 1
    torch_module.arrays(
        {**small, "large": simulated.put(torch.ones(BUFFER_BYTES, dtype=torch.bfloat16))}
    )
    assert (simulated.stream.waits, simulated.stream.buffers) == (1 + 3, 1)


def test_tensors_of_the_cpu_are_not_copied(simulated):
    made = module()
    model = torch_module.values(made)
    assert np.shares_memory(model["float32_1"], made.float32_1.detach().numpy())
    torch_module.fill(made, model)
    assert (simulated.stream.waits, simulated.stream.buffers) == (0, 0)
