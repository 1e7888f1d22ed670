"""Adapters of Hugging Face's PEFT, such as LoRA. This module uses peft only if the script has."""

from __future__ import annotations

import json
import logging
import os
import sys
from collections.abc import Mapping
from typing import Any

_log = logging.getLogger("raftgrid")
_WITHOUT_EFFECT = {"base_model_name_or_path", "peft_version", "revision"}
"""Settings that may differ between trainers. The SHA-256 of the frozen tensors identifies the
base."""


def find(module: Any) -> Any:
    """Returns the first PeftModel in a module, or None."""
    kind = getattr(sys.modules.get("peft"), "PeftModel", None)
    return (
        None
        if kind is None
        else next((each for each in module.modules() if isinstance(each, kind)), None)
    )


def describe(module: Any, trained: Mapping[str, Any]) -> tuple[str | None, dict[str, Any] | None]:
    """Returns the name and config of the module's adapter, if `saved_name` makes an adapter's file
    of the model. Otherwise both are None.

    trained: the tensors of the module that are in the model.
    """
    model = find(module)
    if model is None:
        return None, None
    name, *others = model.peft_config
    config = model.peft_config[name]
    if not others and not config.is_prompt_learning:
        state = model.state_dict(keep_vars=True)
        saved = sys.modules["peft"].get_peft_model_state_dict(
            model, state, name, save_embedding_layers=False
        )
        renamed = {saved_name(key, name): tensor for key, tensor in trained.items()}
        is_complete = all(renamed.get(key) is tensor for key, tensor in saved.items())
        # PEFT also loads tensors of the base, such as running means, if they have their own names.
        if is_complete and all(key in saved or key in state for key in renamed):
            return name, _portable(config.to_dict())
    _log.warning(
        "raftgrid: the export of this PEFT model will be no adapter, and from_pretrained can't "
        "load it: load it into the same module with safetensors.torch.load_model"
    )
    return None, None


def resized_embeddings(module: Any) -> list[Any]:
    """Returns the embedding layers of a PEFT model if the script has resized them. The files of the
    base lack the new rows, so the adapter must have them."""
    model = find(module)
    base: Any = None if model is None else model.get_base_model()
    if not (source := getattr(getattr(base, "config", None), "name_or_path", "")):
        return []
    try:
        original = type(base.config).from_pretrained(source, local_files_only=True)
        if original.get_text_config().vocab_size == base.config.get_text_config().vocab_size:
            return []
    except AttributeError:  # the base is no language model
        return []
    except (OSError, ValueError):  # for example, the script has its own `cache_dir`
        _log.warning(
            "raftgrid: failed to read the config of %s, so the adapter won't have the embeddings: "
            "if the script resizes them, pass them as trained_later",
            source,
        )
        return []
    return [
        layer
        for layer in (base.get_input_embeddings(), base.get_output_embeddings())
        if layer is not None
    ]


def saved_name(name: str, adapter_name: str) -> str:
    """Returns the name that a tensor of the module has in adapter_model.safetensors."""
    name = name.replace(f".modules_to_save.{adapter_name}.", ".")
    name = name.replace(f".lora_magnitude_vector.{adapter_name}.weight", ".lora_magnitude_vector")
    words = name.split(".")
    return ".".join(words[:-2] + [word for word in words[-2:] if word != adapter_name])


def difference(one: Mapping[str, Any], other: Mapping[str, Any]) -> str | None:
    """Returns a setting that differs between two configs. Newer versions of PEFT have more."""
    return min(
        (key for key in (one.keys() & other.keys()) - _WITHOUT_EFFECT if one[key] != other[key]),
        default=None,
    )


def _portable(config: dict[str, Any]) -> dict[str, Any]:
    """Returns adapter_config.json without what depends on the process: paths, and the order of
    sets."""
    base = config.get("base_model_name_or_path")
    config["base_model_name_or_path"] = None if not base or os.path.exists(base) else base
    if config.get("modules_to_save"):
        config["modules_to_save"] = set(config["modules_to_save"])
    return json.loads(json.dumps({**config, "inference_mode": True}, default=sorted))
