"""Writes small checkpoints in the quantized layouts that Transformers reads."""

import functools
import json

import torch
import transformers as hf
from safetensors.torch import load_file, save_file
from torch import nn

FP8 = torch.float8_e4m3fn


def random_scales(*shape):
    return (1 + torch.rand(shape)) / 512


def fp8_values(weight):
    return (weight / weight.abs().max() * 448).to(FP8)


def int8_values(weight):
    return (weight / weight.abs().max() * 127).round().to(torch.int8)


def fp8_rest(model, tensors):
    """Also quantizes the experts, and returns the configuration."""
    for name in [x for x in tensors if ".experts." in x]:
        grid = (extent // 8 for extent in tensors[name].shape)
        tensors[f"{name}_scale_inv"] = random_scales(*grid)
        tensors[name] = fp8_values(tensors[name])
    modules = model.named_modules()
    return {
        "quant_method": "fp8",
        "weight_block_size": [8, 8],
        "modules_to_not_convert": [
            name for name, x in modules if isinstance(x, nn.Linear)
        ],
    }


def one_scale(model, path, tensors):
    """Transformers keeps such a table in FP8, and scales each lookup."""
    for name in [x for x in tensors if x.startswith(path)]:
        tensors[name] = fp8_values(tensors[name])
    tensors[f"{path}.weight_scale"] = random_scales(1).bfloat16()
    converted = {"modules_to_convert": [path.rpartition(".")[2]]}
    return fp8_rest(model, tensors) | converted


def own_scales(leaf, scales_of, model, path, tensors):
    for name in [x for x in tensors if x.startswith(path)]:
        scales = scales_of(len(tensors[name]))
        tensors[name.removesuffix("weight") + leaf] = scales
        tensors[name] = fp8_values(tensors[name])
    return fp8_rest(model, tensors)


def exponents(dtype, rows):
    return torch.randint(112, 118, (rows, 2), dtype=torch.uint8).view(dtype)


def int8(blocks, model, path, tensors):
    """The linear layers stay in int8, except for the output layer."""
    weight = tensors.pop(f"{path}.weight")
    tensors[f"{path}.embedding_quantized"] = int8_values(weight)
    tensors[f"{path}.embedding_scale"] = random_scales(len(weight), blocks)
    for name, module in model.model.named_modules(prefix="model"):
        if isinstance(module, nn.Linear):
            tensors |= {
                f"{name}.weight": int8_values(module.weight),
                f"{name}.weight_scale": random_scales(len(module.weight), 1),
                f"{name}.input_activation_scale": torch.tensor(0.0),
                f"{name}.output_activation_scale": torch.tensor(0.0),
            }
    return {"quant_method": "gemma", "num_bits": 8, "quantize_embeddings": True}


# Each edits the tensors, and returns the quantizer's configuration.
LAYOUTS = {
    "parts with one scale": one_scale,
    "parts with row scales": functools.partial(
        own_scales, "weight_scale_inv", lambda rows: random_scales(rows, 1)
    ),
    "FP8 with one scale": one_scale,
    "FP8 blocks": functools.partial(
        own_scales, "weight_scale_inv", lambda rows: random_scales(rows // 4, 2)
    ),
    "FP8 with exponents": functools.partial(
        own_scales, "scale", functools.partial(exponents, torch.float8_e8m0fnu)
    ),
    "FP8 with exponents as bytes": functools.partial(
        own_scales,
        "weight_scale_inv",
        functools.partial(exponents, torch.uint8),
    ),
    "int8 rows": functools.partial(int8, 1),
    "int8 blocks": functools.partial(int8, 2),
}


def save_quantized(model, path, layout, folder):
    """`path` names the module of the table."""
    model.save_pretrained(folder)
    weights, settings = folder / "model.safetensors", folder / "config.json"
    tensors = {name: x.clone() for name, x in load_file(weights).items()}
    config = json.loads(settings.read_text())
    config["quantization_config"] = layout(model, path, tensors)
    save_file(tensors, weights, {"format": "pt"})
    settings.write_text(json.dumps(config))


def dequantized(folder, path):
    """Returns a plain model whose embedding has the rows that Transformers
    computes from the checkpoint."""
    model = hf.AutoModelForCausalLM.from_pretrained(folder)
    module = model.get_submodule(path)
    rows = module(torch.arange(module.num_embeddings)).detach()
    model.set_submodule(path, nn.Embedding.from_pretrained(rows, freeze=False))
    return model
