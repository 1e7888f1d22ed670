"""A real language model with AdamW. A round has one update, on one row of 16 tokens."""

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, LlamaConfig

RANDOM_3B = "random-3b"
"""A value of --model: 3.2 billion random parameters in bfloat16, with the shapes of Llama 3.2."""


def load(args):
    """Returns the model, its optimizer, and int64[64, 16] with the rows."""
    torch.manual_seed(0)
    if args.model == RANDOM_3B:
        widths = dict(
            vocab_size=128_256, hidden_size=3072, intermediate_size=8192, tie_word_embeddings=True
        )
        config = LlamaConfig(
            num_hidden_layers=28, num_attention_heads=24, num_key_value_heads=8, **widths
        )
        model = AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16)
    else:
        model = AutoModelForCausalLM.from_pretrained(args.model, dtype=torch.float32)
    rows = torch.randint(model.config.vocab_size, (64, 16))
    if args.lora:
        model = get_peft_model(
            model, LoraConfig(r=args.lora, target_modules="all-linear", task_type="CAUSAL_LM")
        )
    optimizer = torch.optim.AdamW(
        [each for each in model.parameters() if each.requires_grad], lr=5e-5
    )
    return model.train(), optimizer, rows


def update(model, optimizer, batch):
    model(input_ids=batch, labels=batch).loss.backward()
    optimizer.step()
    optimizer.zero_grad()
