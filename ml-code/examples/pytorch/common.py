"""The data and the network of the examples in this folder."""

from pydoc_data.topics import topics

import torch
from torch import nn

CHARACTERS = 128
CONTEXT = 32
WIDTH = 32
BATCH = 16
RATE = 0.01


def load_text():
    """Returns pieces of text (int64[n, CONTEXT]) for training and for the test."""
    text = " ".join(" ".join(topics[name] for name in sorted(topics)).split()).encode(
        "ascii", "ignore"
    )
    pieces = torch.tensor(list(text[: len(text) // CONTEXT * CONTEXT])).view(-1, CONTEXT)
    is_test = torch.arange(len(pieces)) % 100 == 0
    return pieces[~is_test], pieces[is_test]


class TinyTransformer(nn.Module):
    """Predicts each character from those before it."""

    def __init__(self) -> None:
        super().__init__()
        self.characters = nn.Embedding(CHARACTERS, WIDTH)
        self.places = nn.Embedding(CONTEXT, WIDTH)
        self.layer = nn.TransformerEncoderLayer(
            WIDTH, 2, 4 * WIDTH, dropout=0.1, batch_first=True, norm_first=True
        )
        self.head = nn.Linear(WIDTH, CHARACTERS)

    def forward(self, text: torch.Tensor) -> torch.Tensor:
        """Returns the loss."""
        seen = text[:, :-1]
        wanted = text[:, 1:]
        hidden = self.characters(seen) + self.places.weight[: seen.shape[1]]
        mask = nn.Transformer.generate_square_subsequent_mask(seen.shape[1], device=text.device)
        return nn.functional.cross_entropy(
            self.head(self.layer(hidden, mask, is_causal=True)).transpose(1, 2), wanted
        )
