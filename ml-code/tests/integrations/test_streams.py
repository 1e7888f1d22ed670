"""The streams of Hugging Face's datasets and of torchdata in a plain loop."""

import pytest

torch = pytest.importorskip("torch")

from test_loops import ROWS, StatefulStream, in_shifts, network, same_in_all_processes, update  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

import raftgrid  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore")


def streamed(shuffles=False):
    rows = pytest.importorskip("datasets").Dataset.from_dict({"row": list(range(50))})
    stream = rows.to_iterable_dataset(num_shards=5)
    return stream.shuffle(seed=1, buffer_size=10) if shuffles else stream


def rows_of(examples):
    return torch.tensor([each["row"] if isinstance(each, dict) else each for each in examples])


class StatefulNumbers(StatefulStream):
    def __iter__(self):
        return (self.position - 1 for _ in super().__iter__())


class ShuffledNumbers(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(torch.randperm(50).tolist())


def stateful(*args, **options):
    return pytest.importorskip("torchdata.stateful_dataloader").StatefulDataLoader(
        *args, collate_fn=rows_of, **options
    )


LOADERS = {
    "datasets": lambda: DataLoader(streamed(), 4, collate_fn=rows_of),
    "datasets shuffled": lambda: DataLoader(streamed(True), 4, collate_fn=rows_of),
    "datasets with a worker": lambda: DataLoader(
        streamed(True), 4, collate_fn=rows_of, num_workers=1
    ),
    "torchdata with an index": lambda: stateful(range(50), 4, shuffle=True),
    "torchdata with a stream": lambda: stateful(StatefulNumbers(), 4),
    "torchdata with a worker that shuffles": lambda: stateful(ShuffledNumbers(), 4, num_workers=1),
    "both": lambda: stateful(streamed(), 4),
    "both shuffled": lambda: stateful(streamed(True), 4),
    "both with a worker": lambda: stateful(streamed(True), 4, num_workers=1),
}


@pytest.mark.parametrize("name", LOADERS)
def test_each_epoch_has_each_row_and_the_same_bits_in_any_process(name):
    used = {}
    note = used.setdefault  # the block would restore the dict for each shard

    def script(job):
        model, optimizer = network()
        loader = LOADERS[name]()
        with raftgrid.DiLoCo(model, optimizer, every=3, job=job):
            for epoch in range(3):
                for rows in loader:
                    note(epoch, []).extend(rows.tolist())
                    update(model, optimizer, *ROWS[rows])

    in_shifts(script, [999])
    assert [set(rows) for rows in used.values()] == [set(range(50))] * 3
    assert used[0] != used[1] or name == "torchdata with a stream", "each epoch has its own order"
    same_in_all_processes(script)
