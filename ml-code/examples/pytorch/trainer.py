"""A tiny GPT-2 with the Trainer of Hugging Face as a train job. Alone, and on a cluster::

python trainer.py
gridctl train trainer.py --name gpt --shards 2 --watch
"""

import torch
from common import BATCH, CHARACTERS, CONTEXT, RATE, WIDTH, load_text
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments, set_seed

import raftgrid
from raftgrid.huggingface import attach

set_seed(0)
sizes = dict(vocab_size=CHARACTERS, n_positions=CONTEXT, n_embd=WIDTH, n_layer=1, n_head=2)
model = GPT2LMHeadModel(GPT2Config(**sizes, bos_token_id=0, eos_token_id=0))
train, test = ([{"input_ids": text, "labels": text} for text in part] for part in load_text())
settings = TrainingArguments(
    per_device_train_batch_size=BATCH,
    num_train_epochs=1,
    logging_steps=10,
    save_strategy="no",
    learning_rate=RATE,
    lr_scheduler_type="cosine",
    weight_decay=0.01,
    dataloader_pin_memory=torch.cuda.is_available(),
    disable_tqdm=True,
    report_to="none",
)
trainer = Trainer(model, settings, train_dataset=train, eval_dataset=test)
run = attach(trainer)
trainer.train(resume_from_checkpoint=run.checkpoint)
raftgrid.init().result({"test_loss": trainer.evaluate()["eval_loss"]})
