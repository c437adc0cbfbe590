"""Small models of Transformers, each with another kind of embedding."""

import copy

import paramo
import paramo.torch as remote
import torch
import transformers as hf
from language_model import TABLE, TOKENS, configure
from torch import distributed, nn

VOCABULARY = 200
BYTES_MIN = 4096  # the embeddings of tokens have more, and all others less
_GEMMA = {
    "vocab_size": VOCABULARY,
    "hidden_size": 8,
    "intermediate_size": 8,
    "num_hidden_layers": 2,
    "num_attention_heads": 2,
    "num_key_value_heads": 1,
    "head_dim": 4,
    "pad_token_id": 3,
    "initializer_range": 0.2,
}
_T5 = hf.T5Config(
    vocab_size=VOCABULARY,
    d_model=8,
    d_kv=4,
    d_ff=8,
    num_layers=1,
    num_heads=2,
    dropout_rate=0.0,
    decoder_start_token_id=0,
)
_T5_TABLES = ["shared", "encoder.embed_tokens", "decoder.embed_tokens"]
# The class and the configuration of each model, and the names of its tables.
MODELS = {
    "gemma3": (
        hf.Gemma3ForCausalLM,
        hf.Gemma3TextConfig(tie_word_embeddings=False, **_GEMMA),
        ["model.embed_tokens"],
    ),
    # The output layer is tied to the embedding of tokens.
    "gemma4": (
        hf.Gemma4ForCausalLM,
        hf.Gemma4TextConfig(
            vocab_size_per_layer_input=VOCABULARY,
            hidden_size_per_layer_input=4,
            global_head_dim=8,
            **_GEMMA,
        ),
        ["model.embed_tokens_per_layer"],
    ),
    "t5": (hf.T5Model, _T5, _T5_TABLES),
    "t5-untied": (hf.T5ForConditionalGeneration, _T5, _T5_TABLES),
    "qwen4": (hf.Qwen4ExpForCausalLM, configure(20), [TABLE]),
}


def create(kind, folder):
    model_class, config, _ = MODELS[kind]
    model_class(config).save_pretrained(folder)
    return folder


def load(kind, folder, is_built=True, **options):
    """Follows the message about a tied output layer for "t5-untied"."""
    with remote.building(BYTES_MIN if is_built else 2**60):
        model = MODELS[kind][0].from_pretrained(folder, **options)
    if kind == "t5-untied":
        head = model.lm_head
        head.weight = nn.Parameter(head.weight.detach().clone())
        model.config.tie_word_embeddings = False
    return model


def sgd(model):
    """A higher rate makes Gemma 4 amplify rounding errors."""
    return torch.optim.SGD(model.parameters(), 0.02)


def distribute(kind, model, cluster, name, **options):
    tables = MODELS[kind][2][:1]
    options = {"dense": "external", "tables": tables} | options
    return remote.distribute(model, sgd(model), cluster, name=name, **options)


def loss_of(kind, model, ids):
    if kind == "t5":
        return model(ids, decoder_input_ids=ids.flip(1))[0].sin().mean()
    return model(ids, labels=ids).loss


def train(kind, model, optimizer, batches):
    model.train()
    for ids in batches:
        optimizer.zero_grad()
        loss_of(kind, model, ids.contiguous()).backward()
        optimizer.step()


def train_rank(kind, address, name, folder):
    """Trains for two steps, and then loads its own result for two more."""
    batches = TOKENS[:, distributed.get_rank()].split(2)
    for number, source in enumerate(["base", "saved-0"]):
        model = load(kind, folder / source)
        with (
            paramo.connect(address) as cluster,
            distribute(
                kind, model, cluster, f"{name}-{number}", lease=60
            ) as optimizer,
        ):
            wrapped = nn.parallel.DistributedDataParallel(
                model, find_unused_parameters=True
            )
            train(kind, wrapped, optimizer, batches[number])
            model.save_pretrained(folder / f"saved-{number}")
        distributed.barrier()
    modules = model.named_modules()
    return [path for path, x in modules if isinstance(x, remote.Embedding)]


def resume_with_other_seeds(address, name, store, dense):
    """Returns a trained and an untrained row, before and after a new table has
    loaded their checkpoint."""
    found, saved, ids = [], None, torch.tensor([3, 4])
    for run in "first", "second":
        torch.manual_seed(2 * len(found) + distributed.get_rank())
        with remote.building():
            model = nn.Sequential(nn.Embedding(10**9, 4), nn.Linear(4, 1))
        for parameter in model[1].parameters():  # no DDP aligns them
            nn.init.ones_(parameter)
        options = {"name": name, "dense": dense, "run": run}
        options |= {"table_options": {"snapshots": store}, "existing": "reset"}
        with (
            paramo.connect(address) as cluster,
            remote.distribute(model, sgd(model), cluster, **options) as stepper,
        ):
            if saved:
                model.load_state_dict(saved[0])
                stepper.load_state_dict(saved[1])
                found.append(model[0](ids).tolist())
            stepper.zero_grad()
            model(torch.tensor(3)).backward()
            stepper.step()
            if not saved:
                states = model.state_dict(), stepper.state_dict()
                saved = copy.deepcopy(states)
                found.append(model[0](ids).tolist())
    return found
