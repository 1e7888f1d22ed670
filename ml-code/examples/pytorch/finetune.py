"""Fine-tunes a pretrained language model, fully or with LoRA. Alone, and on a cluster::

python finetune.py --lora 8
gridctl train finetune.py --name tuned --shards 2 --watch -- --lora 8
python -m raftgrid.export tuned --model tuned
"""

import argparse
from pathlib import Path
from pydoc_data.topics import topics

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer, Trainer, TrainingArguments, set_seed

import raftgrid
from raftgrid.huggingface import attach

parser = argparse.ArgumentParser(description="Fine-tunes a pretrained language model")
parser.add_argument("--base", default="distilbert/distilgpt2", help="name on the hub, or a folder")
parser.add_argument("--lora", type=int, metavar="RANK", help="train only an adapter of this rank")
parser.add_argument(
    "--text", type=Path, metavar="FILE", help="the default is Python's own help texts"
)
parser.add_argument("--length", type=int, default=64, help="tokens in a row")
parser.add_argument("--batch", type=int, default=4, help="rows in a batch")
parser.add_argument("--steps", type=int, default=50, help="updates of each shard")
parser.add_argument("--every", type=int, default=10, help="local steps in a round")
parser.add_argument("--held-out", type=int, default=32, help="rows that are only used for the test")
args = parser.parse_args()

set_seed(0)
model = AutoModelForCausalLM.from_pretrained(args.base)
if args.lora:
    from peft import LoraConfig, get_peft_model

    model = get_peft_model(
        model, LoraConfig(task_type="CAUSAL_LM", r=args.lora, lora_alpha=2 * args.lora)
    )

text = (
    args.text.read_text("utf-8")
    if args.text
    else " ".join(" ".join(sorted(set(topics.values()))).split())
)
tokens = AutoTokenizer.from_pretrained(args.base)(text, verbose=False)["input_ids"]
pieces = torch.tensor(tokens[: len(tokens) // args.length * args.length]).view(-1, args.length)
if len(pieces) < 2 * args.held_out:
    parser.error(
        f"the text has only {len(pieces)} rows: use a longer one, or lower --length or --held-out"
    )
rows = [{"input_ids": piece, "labels": piece} for piece in pieces[torch.randperm(len(pieces))]]

settings = TrainingArguments(
    per_device_train_batch_size=args.batch,
    max_steps=args.steps,
    logging_steps=5,
    save_strategy="no",
    learning_rate=2e-3 if args.lora else 1e-4,
    lr_scheduler_type="constant",
    dataloader_pin_memory=torch.cuda.is_available(),
    disable_tqdm=True,
    report_to="none",
)
trainer = Trainer(
    model, settings, train_dataset=rows[args.held_out :], eval_dataset=rows[: args.held_out]
)
before = trainer.evaluate()["eval_loss"]
run = attach(trainer, every=args.every)
trainer.train(resume_from_checkpoint=run.checkpoint)
after = trainer.evaluate()["eval_loss"]
raftgrid.init().result({"loss_before": before, "loss_after": after})
